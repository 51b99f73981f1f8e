//! Reads single key presses from the terminal for the demo, without line buffering or echo.

use std::io::{self, IsTerminal as _, Read as _};

use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcsetattr};
use tokio::sync::mpsc::{Receiver, channel};

/// A reader of single key presses. Restores the terminal's settings when dropped.
#[derive(Debug)]
pub(crate) struct KeyPressReader {
    pressed: Receiver<u8>,
    saved_termios: Termios,
}

impl KeyPressReader {
    /// Starts reading key presses from standard input. Returns `None` if it is not a terminal, or if its settings
    /// cannot be changed.
    pub(crate) fn listen() -> Option<Self> {
        let stdin = io::stdin();
        if !stdin.is_terminal() {
            return None;
        }

        let saved_termios = tcgetattr(&stdin).ok()?;
        let mut unbuffered = saved_termios.clone();
        unbuffered
            .local_modes
            .remove(LocalModes::ICANON | LocalModes::ECHO);
        tcsetattr(&stdin, OptionalActions::Now, &unbuffered).ok()?;

        let (press, pressed) = channel(16);
        // Use a detached thread, because a terminal read blocks until the next key press, possibly forever.
        std::thread::spawn(move || {
            stdin
                .lock()
                .bytes()
                .map_while(Result::ok)
                .try_for_each(|key| press.blocking_send(key))
        });

        Some(Self {
            pressed,
            saved_termios,
        })
    }

    /// Waits for the next key press. Never completes once the terminal is closed.
    pub(crate) async fn next(&mut self) -> char {
        match self.pressed.recv().await {
            Some(key) => char::from(key),
            None => std::future::pending().await,
        }
    }
}

impl Drop for KeyPressReader {
    fn drop(&mut self) {
        // If the terminal is gone, there is nothing to restore.
        tcsetattr(io::stdin(), OptionalActions::Now, &self.saved_termios).ok();
    }
}
