//! Asks the user to confirm a change.

use std::io::{self, BufRead as _, IsTerminal as _};

use super::output::Output;

/// Returns true if `--yes` was given or the user confirms at the prompt. If standard input is not a terminal, only
/// `--yes` confirms.
pub(crate) fn ask_confirmation(yes: bool, output: &mut Output<'_>) -> io::Result<bool> {
    if yes {
        return Ok(true);
    }

    let stdin = io::stdin();
    if !stdin.is_terminal() {
        writeln!(
            output.err,
            "nothing was changed: cannot ask for confirmation without a terminal; pass --yes"
        )?;
        return Ok(false);
    }

    write!(output.err, "Continue? [y/N] ")?;
    output.err.flush()?;
    let mut answer = String::new();
    io::Read::take(stdin.lock(), 1024).read_line(&mut answer)?;

    let agreed = matches!(answer.trim().to_lowercase().as_str(), "y" | "yes");
    if !agreed {
        writeln!(output.err, "nothing was changed")?;
    }
    Ok(agreed)
}
