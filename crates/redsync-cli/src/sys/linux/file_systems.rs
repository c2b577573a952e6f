//! Detects network file systems, on which a local store cannot keep locks. It looks up a path's
//! device in the mount table.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Returns the type of the file system, such as `nfs4`, if other machines can use it too.
pub(crate) fn network_file_system(path: &Path) -> Option<String> {
    // The last two are directories that a virtual machine shares with its host. Most other FUSE
    // file systems are local.
    const SHARED_FILE_SYSTEMS: [&str; 12] = [
        "nfs",
        "nfs4",
        "cifs",
        "smb3",
        "afs",
        "ceph",
        "lustre",
        "fuse.sshfs",
        "fuse.glusterfs",
        "fuse.ceph-fuse",
        "9p",
        "virtiofs",
    ];

    let device = fs::metadata(path).ok()?.dev();
    let device = format!(
        "{}:{}",
        rustix::fs::major(device),
        rustix::fs::minor(device)
    );

    // Unlike statfs(2), this names the kind of a FUSE file system; see proc_pid_mountinfo(5).
    let mounts = fs::read_to_string("/proc/self/mountinfo").ok()?;
    let mount = mounts
        .lines()
        .find(|mount| mount.split(' ').nth(2) == Some(&device))?;
    let system = mount.split_once(" - ")?.1.split(' ').next()?;

    SHARED_FILE_SYSTEMS
        .contains(&system)
        .then(|| system.to_owned())
}
