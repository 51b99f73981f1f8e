//! The bounded reader for users' files, standard input and command output.
//!
//! It enforces a size limit, decodes UTF-8 and UTF-16, removes byte order marks and converts line endings to `\n`.
//! Errors name the cause and never quote the content, which may be a secret.

use std::{
    borrow::Cow,
    fs::{self, File, Metadata},
    io::{self, ErrorKind, Read},
    os::unix::fs::FileTypeExt as _,
    path::Path,
    sync::mpsc,
    thread,
    time::Duration,
};

use encoding_rs::UTF_8;

/// Size limit of a file with keys, a token or a password. Eight keys take 360 bytes; the rest is room for comments.
pub const SECRET_LIMIT: usize = 64 << 10;

/// Size limit of a PEM file. A distribution's whole CA bundle takes about 220 KiB.
pub const PEM_LIMIT: usize = 4 << 20;

/// Time to wait for a process to open the other end of a named pipe.
const WRITER_TIMEOUT: Duration = Duration::from_secs(3);

const BOM: char = '\u{feff}';

/// Reads and [decodes](decode) a file or pipe of at most `limit` bytes.
///
/// # Errors
/// Those of [`read_bytes`] and [`decode`].
pub fn read(path: &Path, limit: usize) -> io::Result<String> {
    decode(&read_bytes(path, limit)?)
}

/// Reads a file or pipe of at most `limit` bytes.
///
/// # Errors
/// Those of [`open`] and [`read_into`].
pub fn read_bytes(path: &Path, limit: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    read_into(open(path)?, limit, &mut bytes)?;
    Ok(bytes)
}

/// Reads a PEM file, without the indentation that it gets when copied from YAML.
///
/// # Errors
/// Those of [`require_regular`] and [`read`], or the file has no PEM section.
pub fn read_pem(path: &Path) -> io::Result<String> {
    require_regular(&fs::metadata(path)?)?;
    decode_pem(&read_bytes(path, PEM_LIMIT)?)
}

/// Decodes PEM as [`read_pem`] does.
pub fn decode_pem(bytes: &[u8]) -> io::Result<String> {
    // Text between the sections may be in any encoding, and the PEM parser rejects damaged base64.
    let text = decode_lossy(bytes, |_| true).ok();
    let text = text.filter(|text| text.contains("-----BEGIN "));
    let text = text.ok_or_else(|| invalid("it is not in PEM format (no -----BEGIN line)"))?;
    Ok(text.lines().flat_map(|line| [line.trim(), "\n"]).collect())
}

/// Appends all of `source` to `bytes`. To read a secret, reserve enough capacity in `bytes` first: a reallocation would
/// leave a copy of the secret in freed memory.
///
/// # Errors
/// Reading fails, or there are more than `limit` bytes.
pub fn read_into(source: impl Read, limit: usize, bytes: &mut Vec<u8>) -> io::Result<()> {
    // One byte more shows whether the limit is exceeded.
    let length = source
        .take((limit as u64).saturating_add(1))
        .read_to_end(bytes)?;
    if length <= limit {
        return Ok(());
    }

    let (size, unit) = if limit >= 1 << 20 {
        (limit >> 20, "MiB")
    } else {
        (limit >> 10, "KiB")
    };
    Err(io::Error::new(
        ErrorKind::FileTooLarge,
        format!("it is larger than the limit of {size} {unit}"),
    ))
}

/// Opens a file, a device or a pipe such as the shell's `<(command)`.
///
/// # Errors
/// It cannot be opened, is a directory or a socket, or is a named pipe without a writer.
pub fn open(path: &Path) -> io::Result<File> {
    let metadata = fs::metadata(path)?;
    if metadata.file_type().is_fifo() {
        return open_pipe(path);
    }
    if !metadata.file_type().is_char_device() {
        require_regular(&metadata)?;
    }
    File::open(path)
}

/// Opens a named pipe with a timeout. The open call blocks until the pipe has a writer, so it runs in another thread.
fn open_pipe(path: &Path) -> io::Result<File> {
    let (sender, opened) = mpsc::sync_channel(1);
    let pipe = path.to_owned();
    thread::Builder::new().spawn(move || sender.send(File::open(pipe)).ok())?;

    opened.recv_timeout(WRITER_TIMEOUT).unwrap_or_else(|_| {
        // Releases the thread, if the pipe's permissions allow it. Opening both ends never blocks.
        File::options().read(true).write(true).open(path).ok();
        Err(io::Error::new(
            ErrorKind::TimedOut,
            "it is a named pipe (FIFO) that no process writes to",
        ))
    })
}

/// Rejects anything but a regular file. For inputs that are read more than once.
///
/// # Errors
/// Names the file type.
pub fn require_regular(metadata: &Metadata) -> io::Result<()> {
    let file_type = metadata.file_type();
    if file_type.is_file() {
        return Ok(());
    }

    let kind = if file_type.is_dir() {
        "directory"
    } else if file_type.is_fifo() {
        "pipe"
    } else if file_type.is_socket() {
        "socket"
    } else {
        "device"
    };
    Err(io::Error::new(
        ErrorKind::InvalidInput,
        format!("it is a {kind}, not a file"),
    ))
}

/// Decodes UTF-8, or UTF-16 with a byte order mark. The result has `\n` line endings and no byte order marks.
///
/// ```
/// assert_eq!(chronik_providers::text::decode(b"\xef\xbb\xbfa\r\nb\r")?, "a\nb\n");
/// # Ok::<(), std::io::Error>(())
/// ```
///
/// # Errors
/// The bytes are binary data or in another encoding.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    decode_lossy(bytes, |_| false)
}

/// Like [`decode`], but lines that begin with `#` may be in a legacy encoding such as Latin-1.
///
/// # Errors
/// As for [`decode`].
pub fn decode_commented(bytes: &[u8]) -> io::Result<String> {
    decode_lossy(bytes, |line| line.trim_start().starts_with('#'))
}

/// Implements [`decode`]. In the lines that `may_be_invalid` accepts, invalid UTF-8 is replaced instead of rejected.
fn decode_lossy(bytes: &[u8], may_be_invalid: fn(&str) -> bool) -> io::Result<String> {
    // Only a byte order mark selects UTF-16. Invalid bytes become U+FFFD.
    let (decoded, encoding, has_invalid_bytes) = UTF_8.decode(bytes);
    let mut rest = &*decoded;

    let mut text = String::with_capacity(rest.len());
    let mut number = 0;
    while !rest.is_empty() {
        number += 1;
        let (line, after_line) = rest.split_at(rest.find(['\n', '\r']).unwrap_or(rest.len()));
        // Concatenated files have a mark at the start of each part.
        let line = line.trim_start_matches(BOM);
        if line.contains('\0') {
            return Err(invalid(format!(
                "line {number} has a NUL byte, so it is binary, UTF-32, or UTF-16 without a byte order mark; save it as UTF-8"
            )));
        }
        let is_invalid = has_invalid_bytes && line.contains(char::REPLACEMENT_CHARACTER);
        if is_invalid && !may_be_invalid(line) {
            let problem = format!(
                "line {number} is not valid {}; save it as UTF-8",
                encoding.name()
            );
            return Err(invalid(problem));
        }

        text.push_str(line);
        if !after_line.is_empty() {
            text.push('\n');
        }
        rest = skip_line_ending(after_line);
    }
    Ok(text)
}

/// Removes the line ending that `text` begins with, unless it is empty.
fn skip_line_ending(text: &str) -> &str {
    // The first form is CRLF that was converted to CRLF again.
    let endings = ["\r\r\n", "\r\n", "\r", "\n"];
    endings
        .into_iter()
        .find_map(|ending| text.strip_prefix(ending))
        .unwrap_or(text)
}

fn invalid(problem: impl Into<String>) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, problem.into())
}

/// Removes one pair of quotes that encloses the whole text.
#[must_use]
pub fn unquoted(text: &str) -> &str {
    let inside = |quote| {
        text.strip_prefix(quote)?
            .strip_suffix(quote)
            .filter(|inner| !inner.contains(quote))
    };
    inside('"').or_else(|| inside('\'')).unwrap_or(text)
}

/// Shortens a text for a message to about `limit` bytes, by cutting out the middle.
#[must_use]
pub fn abridged(text: &str, limit: usize) -> Cow<'_, str> {
    if text.len() <= limit {
        return text.into();
    }

    let head_end = text.floor_char_boundary(limit / 2);
    let tail_start = text.ceil_char_boundary(text.len() - limit / 2);
    format!("{}…{}", &text[..head_end], &text[tail_start..]).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn utf16(text: &str, unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(unit).collect()
    }

    #[test]
    fn encodings_and_line_endings_give_the_same_text() {
        for variant in [
            "ab\n\nü 🔑\n",
            "ab\r\n\r\nü 🔑\r\n",
            "ab\r\rü 🔑\r",
            "ab\r\r\n\n\u{feff}ü 🔑\r\n",
        ] {
            let marked = format!("{BOM}{variant}");
            for bytes in [
                utf16(&marked, u16::to_le_bytes),
                utf16(&marked, u16::to_be_bytes),
                marked.into(),
                variant.into(),
            ] {
                assert_eq!(decode(&bytes).unwrap(), "ab\n\nü 🔑\n", "{bytes:?}");
            }
        }
    }

    #[test]
    fn decoding_keeps_surrounding_spaces() {
        assert_eq!(decode(b" a ").unwrap(), " a ");
    }

    #[test]
    fn invalid_text_is_rejected_with_the_cause() {
        for (bytes, cause) in [
            (&b"a\r\nb\xe4"[..], "line 2 is not valid UTF-8"),
            (b"#\xe4", "line 1 is not valid UTF-8"),
            (b"abc\nd\0e\0", "line 2 has a NUL byte"),
            (b"a\0b\0", "UTF-16 without a byte order mark"),
            // After a byte order mark: UTF-32, UTF-16 of odd length, and UTF-16 with an unpaired surrogate.
            (b"\xff\xfe\0\0a\0\0\0", "UTF-32"),
            (b"\xff\xfea\0b", "not valid UTF-16"),
            (b"\xff\xfe\x01\xd8a\0", "not valid UTF-16"),
        ] {
            let error = decode(bytes).unwrap_err().to_string();
            assert!(error.contains(cause), "{bytes:?}: {error}");
        }
    }

    #[test]
    fn invalid_utf8_is_tolerated_only_in_a_comment() {
        assert_eq!(
            decode_commented(b" # M\xfcller\na").unwrap(),
            " # M\u{fffd}ller\na"
        );
        assert!(decode_commented(b"a\xfc # b").is_err());
    }

    #[test]
    fn input_over_the_limit_is_rejected_instead_of_truncated() {
        let limit = 1024;

        let at_limit = read_into(&[b'a'; 1024][..], limit, &mut Vec::new());
        assert!(at_limit.is_ok());

        let error = read_into(io::repeat(b'a'), limit, &mut Vec::new()).unwrap_err();
        assert_eq!(error.to_string(), "it is larger than the limit of 1 KiB");
    }

    #[test]
    fn named_pipe_is_read_only_if_it_has_a_writer() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("pipe");
        assert!(
            std::process::Command::new("mkfifo")
                .arg(&path)
                .status()
                .unwrap()
                .success()
        );
        let size_limit = 1024;

        thread::scope(|scope| {
            scope.spawn(|| fs::write(&path, "a\r\n").unwrap());
            assert_eq!(read(&path, size_limit).unwrap(), "a\n");
        });

        // The writer is gone, and the read must not block for ever.
        assert_eq!(
            read(&path, size_limit).unwrap_err().kind(),
            ErrorKind::TimedOut
        );
    }

    #[test]
    fn only_quotes_around_the_whole_text_are_removed() {
        assert_eq!(unquoted("'a'"), "a");
        assert_eq!(unquoted("\"a b\""), "a b");

        assert_eq!(unquoted("\"a\",\"b\""), "\"a\",\"b\"");
        assert_eq!(unquoted("\""), "\"");
    }

    #[test]
    fn text_over_the_limit_loses_its_middle() {
        let limit_bytes = 4;

        assert_eq!(abridged("abcd", limit_bytes), "abcd");
        assert_eq!(abridged("abcdefgh", limit_bytes), "ab…gh");

        // `aü` and `üb` have three bytes each, and a character is never split.
        assert_eq!(abridged("aüüüb", limit_bytes), "a…b");
    }
}
