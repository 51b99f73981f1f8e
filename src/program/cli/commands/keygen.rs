//! Implements `keygen`, which generates a gossip encryption key for `--encrypt-key-file`.

use chronik_core::wire::Key;
use rand::Rng as _;
use zeroize::Zeroizing;

use crate::cli::{
    error::CliError,
    output::{Outcome, Output},
};

pub(crate) fn generate() -> Key {
    let mut bytes = Zeroizing::new([0; Key::LEN]);
    #[expect(
        clippy::disallowed_methods,
        reason = "keys need a cryptographically secure RNG"
    )]
    rand::rng().fill_bytes(bytes.as_mut_slice());
    Key::new(bytes)
}

pub(crate) fn run(output: &mut Output<'_>) -> Result<Outcome, CliError> {
    let key = generate();
    if output.terminal {
        writeln!(
            output.err,
            "key {}; keep it in a file that only the agent's user can read:",
            key.id()
        )?;
    }
    writeln!(output.out, "{}", *key.to_text())?;
    Ok(Outcome::Done)
}
