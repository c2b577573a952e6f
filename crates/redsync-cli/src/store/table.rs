//! A small hash table in a file, for what the command remembers between calls. Its size is fixed, and it contains
//! hashes in place of its keys, so no name, address or password. No call depends on it, so it reports no errors.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use const_fnv1a_hash::fnv1a_hash_str_64;
use rustix::process::{Resource, getrlimit};

/// A table with linear probing. Each entry is the tag of a key, followed by a value of `N` bytes. The tag has 64
/// bits, because a collision would refuse or skip an innocent call.
#[derive(Debug)]
pub(super) struct Table<const N: usize> {
    file: File,
    path: PathBuf,
}

impl<const N: usize> Table<N> {
    pub(super) fn open(path: PathBuf) -> Option<Self> {
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .open(&path);
        file.ok().map(|file| Self { file, path })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn get(&self, key: &str) -> Option<[u8; N]> {
        self.entry(fnv1a_hash_str_64(key)).1
    }

    /// Stores `value`. If the table is crowded, that replaces another key's.
    pub(super) fn set(&self, key: &str, value: [u8; N]) {
        let tag = fnv1a_hash_str_64(key);
        let (offset, stored) = self.entry(tag);
        if stored != Some(value) && Self::may_write_at(offset) {
            let bytes = [&tag.to_le_bytes()[..], &value].concat();
            _ = self.file.write_all_at(&bytes, offset);
        }
    }

    /// A write beyond `ulimit -f` would kill this process.
    fn may_write_at(offset: u64) -> bool {
        let limit = getrlimit(Resource::Fsize).current;
        limit.is_none_or(|limit| offset + (TAG_BYTES + N) as u64 <= limit)
    }

    /// Returns the offset and the value of the entry with `tag`, else a free offset, else one to reuse.
    fn entry(&self, tag: u64) -> (u64, Option<[u8; N]>) {
        let mut bytes = vec![0; TAG_BYTES + N];
        let offset_of = |probe: u64| (tag % ENTRIES + probe) * (TAG_BYTES + N) as u64;

        for offset in (0..PROBES).map(offset_of) {
            let is_read = self.file.read_exact_at(&mut bytes, offset).is_ok();
            if !is_read || bytes.iter().all(|byte| *byte == 0) {
                return (offset, None);
            }
            if let Some(value) = bytes.strip_prefix(&tag.to_le_bytes()) {
                return (offset, value.try_into().ok());
            }
        }
        (offset_of(0), None)
    }
}

/// It is prime, so that all bits of a tag count.
const ENTRIES: u64 = 4093;
const TAG_BYTES: usize = 8;

/// How many entries a key may be in.
const PROBES: u64 = 8;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_stays_small_and_has_no_key() {
        let directory = tempfile::tempdir().unwrap();
        let table = Table::open(directory.path().join("table")).unwrap();

        for day in 0..20_000 {
            table.set(&format!("secret-{day}"), [7; 24]);
        }

        assert_eq!(table.get("secret-19999"), Some([7; 24]));
        let bytes = std::fs::read(table.path()).unwrap();
        assert!(bytes.len() < 132_000 && !bytes.windows(6).any(|it| it == b"secret"));
    }
}
