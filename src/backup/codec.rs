//! Compresses with zstd and encrypts with age. Both libraries block, so each stream gets a thread.

use std::{
    io::{self, BufWriter, Read, Write},
    iter,
};

use age::{DecryptError, Decryptor, Encryptor, x25519::Identity};
use bytes::{Buf as _, Bytes};
use futures_util::{FutureExt as _, StreamExt as _, TryStreamExt as _, future::ready, stream};
use tokio::{sync::mpsc, task::spawn_blocking};

use super::backend::{Chunks, Failure};

/// The fastest of the regular levels, so that compression keeps up with the server's snapshot.
const LEVEL: i32 = 1;
/// 8 MiB, the largest window of the levels up to 19.
const MAX_WINDOW_LOG: u32 = 23;
/// An age header has 100 bytes for each key. The library would buffer one of any size.
const MAX_HEADER_BYTES: u64 = 4096;
const CHUNK_BYTES: usize = 256 << 10;
const QUEUED_CHUNKS: usize = 4;

/// Compresses `data`, and then encrypts it if there is a `key`.
pub(super) fn encode(data: Chunks<'_>, key: Option<Identity>) -> Chunks<'_> {
    pipe(data, move |input, output| {
        compress_and_encrypt(input, output, key).map_err(local_failure)
    })
}

/// Decrypts if there are `keys`. The caller limits the size of the result.
pub(super) fn decode(data: Chunks<'_>, keys: Vec<Identity>) -> Chunks<'_> {
    pipe(data, move |input, output| {
        if keys.is_empty() {
            decompress(input, output)
        } else {
            decrypt_and_decompress(input, output, &keys)
        }
    })
}

fn compress_and_encrypt(input: Input, output: Output, key: Option<Identity>) -> io::Result<()> {
    let mut output = BufWriter::with_capacity(CHUNK_BYTES, output);
    let Some(key) = key else {
        return compress(input, output)?.flush();
    };

    let recipient = key.to_public();
    let encryptor =
        Encryptor::with_recipients(iter::once(&recipient as _)).map_err(io::Error::other)?;
    let encrypting = encryptor.wrap_output(&mut output)?;
    compress(input, encrypting)?.finish()?.flush()
}

/// Decrypts `input` with whichever of `keys` fits, and decompresses it into `output`. An invalid header, or one that no
/// key fits, counts as corruption: for a backup, the caller has already found the key that its manifest names.
fn decrypt_and_decompress(
    mut input: Input,
    output: Output,
    keys: &[Identity],
) -> Result<(), Failure> {
    let mut head = Vec::new();
    input
        .by_ref()
        .take(MAX_HEADER_BYTES)
        .read_to_end(&mut head)
        .map_err(local_failure)?;

    // The header is first parsed from the limited head alone, which rejects one that is too large.
    let whole = Read::chain(&head[..], input);
    let decrypted = Decryptor::new_buffered(&head[..])
        .and_then(|_| Decryptor::new(whole))
        .and_then(|decryptor| decryptor.decrypt(keys.iter().map(|key| key as _)));

    match decrypted {
        Ok(plain) => decompress(plain, output),
        Err(DecryptError::NoMatchingKeys) => Err(Failure::Corrupt(
            "no key in --backup-key-file decrypts it".to_owned(),
        )),
        Err(_) => Err(Failure::Corrupt(
            "it cannot be decoded (invalid age header)".to_owned(),
        )),
    }
}

fn compress<W: Write>(mut input: Input, output: W) -> io::Result<W> {
    let mut encoder = zstd::Encoder::new(output, LEVEL)?;
    // Lets the `zstd` command detect damage without the manifest.
    encoder.include_checksum(true)?;
    while let Some(chunk) = input.chunks.blocking_recv() {
        encoder.write_all(&chunk)?;
    }
    encoder.finish()
}

fn decompress(input: impl Read, mut output: Output) -> Result<(), Failure> {
    let mut decoder = zstd::Decoder::new(input).map_err(local_failure)?;
    decoder
        .window_log_max(MAX_WINDOW_LOG)
        .map_err(local_failure)?;

    let mut buffer = vec![0; CHUNK_BYTES];
    loop {
        match decoder.read(&mut buffer) {
            Ok(0) => return Ok(()),
            Ok(length) => output.write_all(&buffer[..length]).map_err(local_failure)?,
            Err(error) => return Err(Failure::Corrupt(format!("it cannot be decoded ({error})"))),
        }
    }
}

/// Runs `work` on a blocking thread, feeds it `data`, and returns its output as a stream. If `data` fails, the stream
/// yields that error before any that the truncated input causes in `work`. Dropping the stream ends the thread.
fn pipe<'a>(
    mut data: Chunks<'a>,
    work: impl FnOnce(Input, Output) -> Result<(), Failure> + Send + 'static,
) -> Chunks<'a> {
    let (to_worker, chunks) = mpsc::channel(QUEUED_CHUNKS);
    let (results, mut from_worker) = mpsc::channel(QUEUED_CHUNKS);
    let input = Input {
        chunks,
        unread: Bytes::new(),
    };
    let worker = spawn_blocking(|| work(input, Output(results)));

    let feeder = async move {
        while let Some(chunk) = data.try_next().await? {
            let sent = to_worker.send(chunk).await;
            if sent.is_err() {
                // The worker has ended.
                break;
            }
        }
        Ok(())
    };

    // Polling the result drives the feeder. The worker's own error follows its last chunk.
    let output = stream::poll_fn(move |context| from_worker.poll_recv(context)).map(Ok);
    let output = output.chain(errors_of(async { worker.await? }));
    stream::select(errors_of(feeder), output).boxed()
}

/// Returns a stream that runs `task`, and yields only its error, if any.
fn errors_of<'a>(task: impl Future<Output = Result<(), Failure>> + Send + 'a) -> Chunks<'a> {
    task.into_stream()
        .try_filter_map(|()| ready(Ok(None)))
        .boxed()
}

fn local_failure(error: io::Error) -> Failure {
    Failure::Other(error.to_string())
}

struct Input {
    chunks: mpsc::Receiver<Bytes>,
    unread: Bytes,
}

impl Read for Input {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.unread.is_empty()
            && let Some(chunk) = self.chunks.blocking_recv()
        {
            self.unread = chunk;
        }
        (&mut self.unread).reader().read(buffer)
    }
}

struct Output(mpsc::Sender<Bytes>);

impl Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0
            .blocking_send(Bytes::copy_from_slice(bytes))
            .map_err(io::Error::other)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
