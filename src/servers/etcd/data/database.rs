//! Accesses the applied index, revisions, alarms, members and users in etcd's database, for which etcd's tools have no command.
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

/// One of the file's two headers. Headers are ordered by their first field, so the greater one is the newer.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct FileHeader {
    transaction: u64,
    root_page: u64,
    page_count: u64,
}

type Pairs = Vec<(Vec<u8>, Extent)>;

/// Returns the index of the last log entry whose effects are in the database. etcd replays all later ones.
pub(crate) fn applied_index(path: &Path) -> io::Result<u64> {
    Ok(get(path, b"meta", b"consistent_index")?
        .and_then(|value| bytes_at(&value, 0))
        .map_or(0, u64::from_be_bytes))
}

pub(crate) fn set_applied_index(path: &Path, old: u64, new: u64) -> io::Result<()> {
    overwrite(
        path,
        b"meta",
        b"consistent_index",
        &old.to_be_bytes(),
        &new.to_be_bytes(),
    )
}

/// Returns the active alarms, each an encoded `AlarmMember`.
pub(crate) fn alarms(path: &Path) -> io::Result<Vec<Vec<u8>>> {
    Ok(read(path, |reader| reader.bucket(b"alarm"))?
        .into_iter()
        .map(|(key, _)| key)
        .collect())
}

/// Returns the members, each as JSON.
pub(crate) fn members(path: &Path) -> io::Result<Vec<Vec<u8>>> {
    Ok(read(path, |reader| reader.bucket(b"members"))?
        .into_iter()
        .map(|(_, value)| value.bytes)
        .collect())
}

#[cfg(feature = "tls")]
pub(crate) fn is_empty(path: &Path, bucket: &[u8]) -> io::Result<bool> {
    Ok(read(path, |reader| reader.bucket(bucket))?.is_empty())
}

pub(crate) fn get(path: &Path, bucket: &[u8], key: &[u8]) -> io::Result<Option<Vec<u8>>> {
    Ok(find(read(path, |reader| reader.bucket(bucket))?, key).map(|value| value.bytes))
}

/// Returns the greatest key of a bucket of any size.
pub(crate) fn last_key(path: &Path, bucket: &[u8]) -> io::Result<Option<Vec<u8>>> {
    let pairs = read(path, |reader| reader.last_pairs(bucket))?;
    Ok(pairs.into_iter().map(|(key, _)| key).max())
}

/// Replaces the part `old` of a value by `new`, which is as long. Pages have no checksum, so nothing else changes.
/// Fails as for an invalid database if the key is missing, its value lacks `old`, or `new` is empty.
pub(crate) fn overwrite(
    path: &Path,
    bucket: &[u8],
    key: &[u8],
    old: &[u8],
    new: &[u8],
) -> io::Result<()> {
    let offset = read(path, |reader| {
        let value = find(reader.bucket(bucket)?, key)?;
        // `windows` panics on a length of zero.
        if new.is_empty() {
            return None;
        }
        let position = value
            .bytes
            .windows(new.len())
            .position(|part| part == old)?;
        Some(value.offset + position as u64)
    })?;

    let file = File::options().write(true).open(path)?;
    file.write_all_at(new, offset)
}

/// Returns the size without the preallocated space at the end. Fails if the file is shorter.
pub(crate) fn used_bytes(path: &Path) -> io::Result<u64> {
    read(path, |reader| {
        let header = reader.latest_header()?;
        let used_bytes = header.page_count.checked_mul(reader.page_bytes)?;
        let file_bytes = reader.file.metadata().ok()?.len();
        if used_bytes > file_bytes {
            return None;
        }
        Some(used_bytes)
    })
}

/// Returns true if an etcd has the database open.
pub(crate) fn is_in_use(path: &Path) -> bool {
    File::open(path)
        .is_ok_and(|file| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)))
}

fn find(pairs: Pairs, wanted: &[u8]) -> Option<Extent> {
    pairs
        .into_iter()
        .find(|(key, _)| key == wanted)
        .map(|(_, value)| value)
}

/// Opens the database and runs `query`, whose `None` means that the file is invalid.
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
    /// Returns the keys and values of a bucket, or `None` if the file is invalid. A missing bucket is empty.
    fn bucket(&mut self, name: &[u8]) -> Option<Pairs> {
        let Some(bucket) = find(self.buckets()?, name) else {
            return Some(Vec::new());
        };

        let root = self.root_of(&bucket)?;
        self.pairs(root)
    }

    /// Like [`Self::bucket`], but reads only the last leaf.
    fn last_pairs(&mut self, name: &[u8]) -> Option<Pairs> {
        let Some(bucket) = find(self.buckets()?, name) else {
            return Some(Vec::new());
        };

        let mut page = self.root_of(&bucket)?;
        while u16_at(&page.bytes, 8)? == BRANCH {
            let element_count = usize::from(u16_at(&page.bytes, 10)?);
            let last_element = page.bytes.get(element_count * HEADER_BYTES..)?;
            page = self.page(u64_at(last_element, 8)?)?;
        }
        self.pairs(page)
    }

    fn buckets(&mut self) -> Option<Pairs> {
        let header = self.latest_header()?;
        let root = self.page(header.root_page)?;
        self.pairs(root)
    }

    fn root_of(&mut self, bucket: &Extent) -> Option<Extent> {
        let root_page = u64_at(&bucket.bytes, 0)?;
        if root_page != 0 {
            return self.page(root_page);
        }

        // A small bucket's only page follows its header.
        Some(Extent {
            offset: bucket.offset + HEADER_BYTES as u64,
            bytes: bucket.bytes.get(HEADER_BYTES..)?.to_vec(),
        })
    }

    /// Reads the page size, and returns the newer of the valid file headers.
    fn latest_header(&mut self) -> Option<FileHeader> {
        // The page size follows the first page's header, the magic number and the version.
        let page_size = self.read(24, 4)?;
        self.page_bytes = u32_at(&page_size, 0)?.into();

        let first = self.header(0);
        let second = self.header(self.page_bytes);
        [first, second].into_iter().flatten().max()
    }

    /// Returns the file header in the page at `offset`, if it is valid.
    fn header(&mut self, offset: u64) -> Option<FileHeader> {
        let header = self.read(offset + HEADER_BYTES as u64, 64)?;

        let magic = u32_at(&header, 0)?;
        let version = u32_at(&header, 4)?;
        let checksum = u64_at(&header, 56)?;
        if magic != MAGIC || version != VERSION || checksum != fnv1a(header.get(..56)?) {
            return None;
        }

        Some(FileHeader {
            transaction: u64_at(&header, 48)?,
            root_page: u64_at(&header, 16)?,
            page_count: u64_at(&header, 40)?,
        })
    }

    /// Returns all keys and values of the tree at `root`, in no particular order, or `None` if it is damaged. Each page
    /// that is read uses up some of `budget`, so a cycle of pages ends in `None` too.
    fn pairs(&mut self, root: Extent) -> Option<Pairs> {
        let mut pairs = Vec::new();
        let mut pending = vec![root];

        while let Some(page) = pending.pop() {
            let flags = u16_at(&page.bytes, 8)?;
            let element_count = u16_at(&page.bytes, 10)?;
            if flags != BRANCH && flags != LEAF {
                return None;
            }

            // The elements follow the page's header, and each is as long as it.
            for number in 1..=usize::from(element_count) {
                let element = page.bytes.get(number * HEADER_BYTES..)?;
                if flags == BRANCH {
                    let child = self.page(u64_at(element, 8)?)?;
                    pending.push(child);
                } else {
                    pairs.push(leaf_pair(&page, element)?);
                }
            }
        }
        Some(pairs)
    }

    fn page(&mut self, id: u64) -> Option<Extent> {
        let offset = id.checked_mul(self.page_bytes)?;
        let header = self.read(offset, HEADER_BYTES as u64)?;
        let overflow_pages = u64::from(u32_at(&header, 12)?);

        let bytes = self.read(offset, self.page_bytes * (overflow_pages + 1))?;
        Some(Extent { offset, bytes })
    }

    fn read(&mut self, offset: u64, length: u64) -> Option<Vec<u8>> {
        self.budget = self.budget.checked_sub(length)?;
        let mut bytes = vec![0; usize::try_from(length).ok()?];
        self.file.read_exact_at(&mut bytes, offset).ok()?;
        Some(bytes)
    }
}

/// Returns the key and the value of a leaf's element. `element` is the rest of `page`, from that element on.
fn leaf_pair(page: &Extent, element: &[u8]) -> Option<(Vec<u8>, Extent)> {
    let key_start = usize::try_from(u32_at(element, 4)?).ok()?;
    let key_length = usize::try_from(u32_at(element, 8)?).ok()?;
    let value_length = usize::try_from(u32_at(element, 12)?).ok()?;

    let (key, after_key) = element.get(key_start..)?.split_at_checked(key_length)?;
    let value_start = page.bytes.len() - after_key.len();
    let value = Extent {
        offset: page.offset + value_start as u64,
        bytes: after_key.get(..value_length)?.to_vec(),
    };
    Some((key.to_vec(), value))
}

/// Computes the 64-bit FNV-1a hash.
fn fnv1a(bytes: &[u8]) -> u64 {
    let mut hash = 0xcbf2_9ce4_8422_2325_u64;
    for byte in bytes {
        hash = (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
    }
    hash
}

fn bytes_at<const N: usize>(bytes: &[u8], at: usize) -> Option<[u8; N]> {
    bytes.get(at..)?.first_chunk().copied()
}

fn u16_at(bytes: &[u8], at: usize) -> Option<u16> {
    bytes_at(bytes, at).map(u16::from_ne_bytes)
}

fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    bytes_at(bytes, at).map(u32::from_ne_bytes)
}

fn u64_at(bytes: &[u8], at: usize) -> Option<u64> {
    bytes_at(bytes, at).map(u64::from_ne_bytes)
}
