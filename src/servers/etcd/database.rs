//! Accesses the applied index, the alarms, members and users in etcd's database, for which etcd's tools have no command.
//!
//! The file is a bbolt database of version 2, in native byte order. Its first two pages are alternate headers that name
//! the root of a B+ tree. That tree maps each bucket's name to a tree of its own.

use std::{
    fs::{File, TryLockError},
    io,
    os::unix::fs::FileExt as _,
    path::Path,
};

const MAGIC: u32 = 0xED0C_DAED;
const VERSION: u32 = 2;
/// The size of a page's header, of each element after it, and of a bucket's header.
const HEADER_BYTES: usize = 16;
/// The flags of the two kinds of pages in a tree.
const BRANCH: u16 = 1;
const LEAF: u16 = 2;
/// Bounds the work on a damaged file. The largest bucket that is read takes about 200 bytes per user.
const MAX_READ_BYTES: u64 = 64 << 20;

/// A page or a value, and its position in the file.
struct Extent {
    offset: u64,
    bytes: Vec<u8>,
}

type Pairs = Vec<(Vec<u8>, Extent)>;

/// Returns the index of the last log entry whose effects are in the database. etcd replays all later ones.
pub(super) fn applied_index(path: &Path) -> io::Result<u64> {
    Ok(get(path, b"meta", b"consistent_index")?
        .and_then(|value| bytes_at(&value, 0))
        .map_or(0, u64::from_be_bytes))
}

/// Returns the active alarms, each an encoded `AlarmMember`.
pub(super) fn alarms(path: &Path) -> io::Result<Vec<Vec<u8>>> {
    Ok(read(path, |reader| reader.bucket(b"alarm"))?
        .into_iter()
        .map(|(key, _)| key)
        .collect())
}

/// Returns the members, each as JSON.
pub(super) fn members(path: &Path) -> io::Result<Vec<Vec<u8>>> {
    Ok(read(path, |reader| reader.bucket(b"members"))?
        .into_iter()
        .map(|(_, value)| value.bytes)
        .collect())
}

#[cfg(all(feature = "tls", feature = "backup"))]
pub(super) fn is_empty(path: &Path, bucket: &[u8]) -> io::Result<bool> {
    Ok(read(path, |reader| reader.bucket(bucket))?.is_empty())
}

pub(super) fn get(path: &Path, bucket: &[u8], key: &[u8]) -> io::Result<Option<Vec<u8>>> {
    Ok(find(read(path, |reader| reader.bucket(bucket))?, key).map(|value| value.bytes))
}

/// Replaces the part `old` of a value by `new`, which is as long. Pages have no checksum, so nothing else changes.
pub(super) fn overwrite(
    path: &Path,
    bucket: &[u8],
    key: &[u8],
    old: &[u8],
    new: &[u8],
) -> io::Result<()> {
    let offset = read(path, |reader| {
        let value = find(reader.bucket(bucket)?, key).filter(|_| !new.is_empty())?;
        Some(
            value.offset
                + value
                    .bytes
                    .windows(new.len())
                    .position(|part| part == old)? as u64,
        )
    })?;
    File::options()
        .write(true)
        .open(path)?
        .write_all_at(new, offset)
}

/// Returns the size without the preallocated space at the end. Fails if the file is shorter.
pub(super) fn used_bytes(path: &Path) -> io::Result<u64> {
    read(path, |reader| {
        let [_, _, pages] = reader.latest_header()?;
        let bytes = pages.checked_mul(reader.page_bytes)?;
        (bytes <= reader.file.metadata().ok()?.len()).then_some(bytes)
    })
}

/// Returns true if an etcd has the database open.
pub(super) fn is_in_use(path: &Path) -> bool {
    File::open(path)
        .is_ok_and(|file| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)))
}

fn find(pairs: Pairs, wanted: &[u8]) -> Option<Extent> {
    pairs
        .into_iter()
        .find(|(key, _)| key == wanted)
        .map(|(_, value)| value)
}

fn read<T>(path: &Path, query: impl FnOnce(&mut Reader) -> Option<T>) -> io::Result<T> {
    let failed = |why: String| io::Error::other(format!("cannot read {} ({why})", path.display()));
    let file = File::open(path).map_err(|error| failed(error.to_string()))?;
    let mut reader = Reader {
        file,
        page_bytes: 0,
        budget: MAX_READ_BYTES,
    };
    query(&mut reader).ok_or_else(|| failed("it is not a valid etcd database".to_owned()))
}

struct Reader {
    file: File,
    page_bytes: u64,
    budget: u64,
}

impl Reader {
    fn bucket(&mut self, name: &[u8]) -> Option<Pairs> {
        let [_, root, _] = self.latest_header()?;
        let root = self.page(root)?;
        let Some(bucket) = find(self.pairs(root)?, name) else {
            return Some(Vec::new());
        };
        let page = match u64_at(&bucket.bytes, 0)? {
            // A small bucket's only page follows its header.
            0 => Extent {
                offset: bucket.offset + HEADER_BYTES as u64,
                bytes: bucket.bytes.get(HEADER_BYTES..)?.to_vec(),
            },
            id => self.page(id)?,
        };
        self.pairs(page)
    }

    fn latest_header(&mut self) -> Option<[u64; 3]> {
        self.page_bytes = u32_at(&self.read(24, 4)?, 0)?.into();
        self.header(0).max(self.header(self.page_bytes))
    }

    /// Returns the transaction number, root page and page count of a file header, if its FNV-1a checksum is right.
    fn header(&mut self, offset: u64) -> Option<[u64; 3]> {
        let header = self.read(offset + HEADER_BYTES as u64, 64)?;
        let mix = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
        let checksum = header.iter().take(56).fold(0xcbf2_9ce4_8422_2325, mix);
        let found = (
            u32_at(&header, 0)?,
            u32_at(&header, 4)?,
            u64_at(&header, 56)?,
        );
        (found == (MAGIC, VERSION, checksum)).then_some([
            u64_at(&header, 48)?,
            u64_at(&header, 16)?,
            u64_at(&header, 40)?,
        ])
    }

    /// Returns all keys and values of the tree at `root`, in no particular order.
    fn pairs(&mut self, root: Extent) -> Option<Pairs> {
        let (mut pairs, mut pending) = (Vec::new(), vec![root]);
        while let Some(Extent {
            offset: start,
            bytes: page,
        }) = pending.pop()
        {
            let [flags, count] = [8, 10].map(|at| bytes_at(&page, at).map(u16::from_ne_bytes));
            let is_branch = flags.filter(|flags| [BRANCH, LEAF].contains(flags))? == BRANCH;
            for number in 1..=usize::from(count?) {
                let element = page.get(number * HEADER_BYTES..)?;
                if is_branch {
                    pending.push(self.page(u64_at(element, 8)?)?);
                    continue;
                }
                let [offset, key, value] =
                    [4, 8, 12].map(|at| usize::try_from(u32_at(element, at)?).ok());
                let (key, rest) = element.get(offset?..)?.split_at_checked(key?)?;
                let offset = start + (page.len() - rest.len()) as u64;
                pairs.push((
                    key.to_vec(),
                    Extent {
                        offset,
                        bytes: rest.get(..value?)?.to_vec(),
                    },
                ));
            }
        }
        Some(pairs)
    }

    fn page(&mut self, id: u64) -> Option<Extent> {
        let offset = id.checked_mul(self.page_bytes)?;
        let overflow = u32_at(&self.read(offset, HEADER_BYTES as u64)?, 12)?;
        self.read(offset, self.page_bytes * (u64::from(overflow) + 1))
            .map(|bytes| Extent { offset, bytes })
    }

    fn read(&mut self, offset: u64, length: u64) -> Option<Vec<u8>> {
        self.budget = self.budget.checked_sub(length)?;
        let mut bytes = vec![0; usize::try_from(length).ok()?];
        self.file
            .read_exact_at(&mut bytes, offset)
            .ok()
            .map(|()| bytes)
    }
}

fn bytes_at<const N: usize>(bytes: &[u8], at: usize) -> Option<[u8; N]> {
    bytes.get(at..)?.first_chunk().copied()
}

fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    bytes_at(bytes, at).map(u32::from_ne_bytes)
}

fn u64_at(bytes: &[u8], at: usize) -> Option<u64> {
    bytes_at(bytes, at).map(u64::from_ne_bytes)
}
