//! Handles the text form of a spec: its grammar, keys, values and errors. This module is independent of any provider.

pub(crate) mod error;
pub(crate) mod hints;
pub(crate) mod keys;
pub(crate) mod pairs;

use std::fmt;

use self::{keys::Schema, pairs::Pair};

/// The placeholder that is printed instead of a secret.
pub(crate) const REDACTED: &str = "<redacted>";

/// Prints a spec: `provider` first, then the pairs in the order given, with secrets redacted. References to secrets
/// (`env:`, `file:`) are printed as they are.
pub(crate) fn print(f: &mut impl fmt::Write, schema: &Schema, pairs: &[Pair]) -> fmt::Result {
    pairs::print(f, "provider", schema.provider)?;
    for Pair { key, value } in pairs {
        let is_reference = value.starts_with("env:") || value.starts_with("file:");
        let is_secret = schema.secrets.contains(&key.as_str()) && !is_reference;
        f.write_char(' ')?;
        pairs::print(f, key, if is_secret { REDACTED } else { value })?;
    }
    Ok(())
}
