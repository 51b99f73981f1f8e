//! Reads the applied index and the alarms from etcd's database, for which etcd's tools have no command.
//!
//! The file is a bbolt database of version 2, in native byte order. Its first two pages are alternate headers that name
//! the root of a B+ tree. That tree maps each bucket's name to a tree of its own.

use std::{fs::File, io, os::unix::fs::FileExt as _, path::Path};

const MAGIC: u32 = 0xED0C_DAED;
const VERSION: u32 = 2;
/// The size of a page's header, of each element after it, and of a bucket's header.
const HEADER_BYTES: usize = 16;
/// The flags of the two kinds of pages in a tree.
const BRANCH: u16 = 1;
const LEAF: u16 = 2;
/// Bounds the work on a damaged file. The buckets that are read take a page or two.
const MAX_READ_BYTES: u64 = 16 << 20;

type Pairs = Vec<(Vec<u8>, Vec<u8>)>;

/// Returns the index of the last log entry whose effects are in the database. etcd replays all later ones.
pub(super) fn applied_index(path: &Path) -> io::Result<u64> {
    let stored = read_bucket(path, b"meta")?.into_iter().find(|(key, _)| key == b"consistent_index");
    Ok(stored.and_then(|(_, value)| bytes_at(&value, 0)).map_or(0, u64::from_be_bytes))
}

/// Returns the active alarms, each an encoded `AlarmMember`.
pub(super) fn alarms(path: &Path) -> io::Result<Vec<Vec<u8>>> {
    Ok(read_bucket(path, b"alarm")?.into_iter().map(|(key, _)| key).collect())
}

fn read_bucket(path: &Path, name: &[u8]) -> io::Result<Pairs> {
    let failed = |why: String| io::Error::other(format!("cannot read {} ({why})", path.display()));
    let file = File::open(path).map_err(|error| failed(error.to_string()))?;
    let mut reader = Reader { file, page_bytes: 0, budget: MAX_READ_BYTES };
    reader.bucket(name).ok_or_else(|| failed("it is not a valid etcd database".to_owned()))
}

struct Reader {
    file: File,
    page_bytes: u64,
    budget: u64,
}

impl Reader {
    fn bucket(&mut self, name: &[u8]) -> Option<Pairs> {
        self.page_bytes = u32_at(&self.read(24, 4)?, 0)?.into();
        let (_, root) = self.header(0).max(self.header(self.page_bytes))?;
        let root = self.page(root)?;
        let Some((_, bucket)) = self.pairs(root)?.into_iter().find(|(key, _)| key == name) else {
            return Some(Vec::new());
        };
        let page = match u64_at(&bucket, 0)? {
            // A small bucket's only page follows its header.
            0 => bucket.get(HEADER_BYTES..)?.to_vec(),
            id => self.page(id)?,
        };
        self.pairs(page)
    }

    /// Returns the transaction number and the root page of a file header, if its FNV-1a checksum is right.
    fn header(&mut self, offset: u64) -> Option<(u64, u64)> {
        let header = self.read(offset + HEADER_BYTES as u64, 64)?;
        let mix = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
        let checksum = header.iter().take(56).fold(0xcbf2_9ce4_8422_2325, mix);
        let found = (u32_at(&header, 0)?, u32_at(&header, 4)?, u64_at(&header, 56)?);
        (found == (MAGIC, VERSION, checksum)).then_some((u64_at(&header, 48)?, u64_at(&header, 16)?))
    }

    /// Returns all keys and values of the tree at `root`, in no particular order.
    fn pairs(&mut self, root: Vec<u8>) -> Option<Pairs> {
        let (mut pairs, mut pending) = (Vec::new(), vec![root]);
        while let Some(page) = pending.pop() {
            let [flags, count] = [8, 10].map(|at| bytes_at(&page, at).map(u16::from_ne_bytes));
            let is_branch = flags.filter(|flags| [BRANCH, LEAF].contains(flags))? == BRANCH;
            for number in 1..=usize::from(count?) {
                let element = page.get(number * HEADER_BYTES..)?;
                if is_branch {
                    pending.push(self.page(u64_at(element, 8)?)?);
                    continue;
                }
                let [offset, key, value] = [4, 8, 12].map(|at| usize::try_from(u32_at(element, at)?).ok());
                let (key, rest) = element.get(offset?..)?.split_at_checked(key?)?;
                pairs.push((key.to_vec(), rest.get(..value?)?.to_vec()));
            }
        }
        Some(pairs)
    }

    fn page(&mut self, id: u64) -> Option<Vec<u8>> {
        let offset = id.checked_mul(self.page_bytes)?;
        let overflow = u32_at(&self.read(offset, HEADER_BYTES as u64)?, 12)?;
        self.read(offset, self.page_bytes * (u64::from(overflow) + 1))
    }

    fn read(&mut self, offset: u64, length: u64) -> Option<Vec<u8>> {
        self.budget = self.budget.checked_sub(length)?;
        let mut bytes = vec![0; usize::try_from(length).ok()?];
        self.file.read_exact_at(&mut bytes, offset).ok().map(|()| bytes)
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
