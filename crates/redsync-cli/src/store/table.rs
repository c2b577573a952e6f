//! A small hash table in a file, for what the command remembers between calls. Its size is fixed, and it contains
//! hashes in place of its keys, so no name, address or password. No call depends on it, so it reports no errors.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use const_fnv1a_hash::fnv1a_hash_str_64;
use nix::unistd::Uid;
use rustix::fs::{Mode, OFlags};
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

    /// Opens the table of `owner`, only for reading. That user may have put anything in its place, such as a FIFO, or
    /// a link to a file that only this process may read.
    pub(super) fn of_other_user(path: PathBuf, owner: Uid) -> Option<Self> {
        let flags =
            OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
        let file = File::from(rustix::fs::open(&path, flags, Mode::empty()).ok()?);
        let found = file.metadata().ok()?;
        if !found.is_file() || found.uid() != owner.as_raw() {
            return None;
        }
        Some(Self { file, path })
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

    #[test]
    fn another_users_table_is_only_read_and_only_if_it_is_that_users_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name| directory.path().join(name);
        let open = |name, owner| Table::<1>::of_other_user(path(name), owner);
        let me = Uid::effective();
        Table::open(path("table")).unwrap().set("key", [1]);
        std::os::unix::fs::symlink(path("table"), path("link")).unwrap();
        let mkfifo = std::process::Command::new("mkfifo")
            .arg(path("fifo"))
            .status();
        assert!(mkfifo.unwrap().success());

        let table = open("table", me).unwrap();
        table.set("key", [2]);

        assert_eq!(table.get("key"), Some([1]));
        assert!(open("table", Uid::from_raw(me.as_raw() + 1)).is_none());
        for name in ["link", "fifo", "missing"] {
            assert!(open(name, me).is_none(), "{name}");
        }
    }
}
