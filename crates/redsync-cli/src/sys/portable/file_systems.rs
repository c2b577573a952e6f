//! Detects network file systems, on which a local store cannot keep locks. It asks statfs(2) on
//! macOS and FreeBSD, and detects none elsewhere.

use std::path::Path;

pub(crate) fn network_file_system(path: &Path) -> Option<String> {
    // The last two are directories that a virtual machine shares with its host.
    const SHARED_FILE_SYSTEMS: [&str; 7] = [
        "nfs",
        "smbfs",
        "afpfs",
        "webdav",
        "fusefs.sshfs",
        "AppleVirtIOFS",
        "p9fs",
    ];

    file_system(path).filter(|system| SHARED_FILE_SYSTEMS.contains(&&**system))
}

#[cfg(any(target_os = "macos", target_os = "freebsd"))]
fn file_system(path: &Path) -> Option<String> {
    let name = rustix::fs::statfs(path)
        .ok()?
        .f_fstypename
        .map(|byte| byte.to_ne_bytes()[0]);
    Some(
        std::ffi::CStr::from_bytes_until_nul(&name)
            .ok()?
            .to_string_lossy()
            .into_owned(),
    )
}

#[cfg(not(any(target_os = "macos", target_os = "freebsd")))]
const fn file_system(_path: &Path) -> Option<String> {
    None
}
