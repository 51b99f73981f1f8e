//! Defines the errors that prevent `exec` from starting a server.

use std::{ffi::OsString, io, path::PathBuf};

use super::template::TemplateError;
use crate::{driver::DataError, error::ServerRequestError};

/// An error that prevents `exec` from starting the server.
#[derive(Debug, thiserror::Error)]
pub enum ExecError {
    /// A template could not be rendered.
    #[error(transparent)]
    Template(#[from] TemplateError),
    /// The flags or the server's configuration are invalid, such as a template without an `--output`.
    #[error("{0}")]
    Usage(&'static str),
    /// The server's data could not be read.
    #[error(transparent)]
    Data(#[from] DataError),
    /// The file containing the server's admin credential is unreadable or invalid.
    #[error(transparent)]
    Secret(#[from] ServerRequestError),
    /// A file cannot be read or written.
    #[error("{what} {}: {error}", path.display())]
    File {
        /// A description of the failed operation, such as `cannot read`.
        what: &'static str,
        /// The path of the file.
        path: PathBuf,
        /// The underlying I/O error.
        error: io::Error,
    },
    /// The operating system could not execute the command.
    #[error("cannot start {command:?}: {error}")]
    Start {
        /// The program name.
        command: OsString,
        /// The underlying I/O error.
        error: io::Error,
    },
}
