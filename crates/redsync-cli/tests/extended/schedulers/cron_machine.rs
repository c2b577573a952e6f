//! A machine with a real cron. It is a directory in which the daemon runs by `chroot`, so that it cannot see
//! the host's crontabs. That needs root, but no rights beyond those of a default container.

use std::fs::{self, DirEntry, OpenOptions, Permissions};
use std::io::Write;
use std::os::unix::fs::{PermissionsExt, chown, symlink};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use tempfile::TempDir;

use super::unpacked;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Cron {
    Debian,
    BusyBox,
}

/// Its users have numbers. In each one's home, `exits` has the exit codes of redsync, and `runs` the
/// scheduled times of the jobs that have run.
pub(super) struct CronMachine {
    pub(super) cron: Cron,
    daemon: Option<Child>,
    root: TempDir,
}

impl CronMachine {
    pub(super) fn new(cron: Cron) -> Self {
        assert!(
            rustix::process::geteuid().is_root(),
            "this test needs root, for chroot"
        );
        let root = TempDir::new_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        fs::set_permissions(&root, Permissions::from_mode(0o755)).unwrap();
        let machine = Self {
            cron,
            daemon: None,
            root,
        };

        let busybox = unpacked(&["busybox-static"]);
        machine.copy_program(&program_in(&busybox, "bin/busybox"), "/bin/busybox");
        for tool in ["cat", "mv", "crond"] {
            symlink("busybox", machine.path("/bin").join(tool)).unwrap();
        }
        match cron {
            Cron::Debian => machine.add_debians_cron(),
            Cron::BusyBox => symlink("busybox", machine.path("/bin/sh")).unwrap(),
        }

        machine.copy_program(Path::new(env!("CARGO_BIN_EXE_redsync")), "/bin/redsync");
        for (path, text) in [
            ("/usr/local/bin/redsync", REDSYNC),
            ("/bin/pg_dump", JOB),
            ("/usr/sbin/sendmail", SENDMAIL),
            ("/etc/passwd", "root:x:0:0::/:/bin/sh\n"),
            ("/etc/group", "root:x:0:\nusers:x:100:\n"),
        ] {
            machine.append(path, text, 0o755);
        }
        for directory in ["/run", "/var/run", "/tmp"].map(|it| machine.path(it)) {
            fs::create_dir_all(&directory).unwrap();
            fs::set_permissions(directory, Permissions::from_mode(0o1777)).unwrap();
        }
        machine.append("/dev/null", "", 0o666);
        machine
    }

    fn add_debians_cron(&self) {
        let cron = program_in(&unpacked(&["cron"]), "sbin/cron");
        self.copy_program(&cron, "/usr/sbin/cron");
        self.copy_program(Path::new("/bin/sh"), "/bin/sh");

        let permit = format!(
            "/lib/{}-linux-gnu/security/pam_permit.so",
            std::env::consts::ARCH
        );
        self.copy_program(Path::new(&permit), &permit);
        for step in ["auth", "account", "session"] {
            self.append(
                "/etc/pam.d/cron",
                &format!("{step} required {permit}\n"),
                0o644,
            );
        }
    }

    /// Adds a user with the manual's jobs, and returns its home.
    pub(super) fn add_user(&self, user: usize) -> String {
        let (id, home) = (id_of(user), format!("/home/user{user}"));
        self.append(
            "/etc/passwd",
            &format!("user{user}:x:{id}:100::{home}:/bin/sh\n"),
            0o644,
        );
        self.write(user, "send-invoices", JOB);
        self.write(user, "pay-invoices", JOB);
        self.write(user, "send-report", JOB);
        chown(self.path(&home), Some(id), None).unwrap();
        home
    }

    pub(super) fn set_crontab(&self, user: usize, text: &str) {
        let path = format!("/var/spool/cron/crontabs/user{user}");
        self.append(&path, text, 0o600);
        // BusyBox's crond reads only files of root.
        if self.cron == Cron::Debian {
            chown(self.path(&path), Some(id_of(user)), None).unwrap();
        }
    }

    pub(super) fn start(&mut self) {
        let daemon: &[&str] = match self.cron {
            Cron::Debian => &["/usr/sbin/cron", "-f"],
            Cron::BusyBox => &["/bin/crond", "-f", "-c", "/var/spool/cron/crontabs"],
        };
        let mut chroot = Command::new("/usr/sbin/chroot");
        chroot.arg(self.root.path()).args(daemon);
        chroot.env_clear().env("PATH", "/usr/sbin:/bin");
        // Without `MAILTO`, BusyBox's crond prints the output of its jobs.
        chroot
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        self.daemon = Some(chroot.spawn().unwrap());
    }

    /// Writes an executable file into the user's home.
    pub(super) fn write(&self, user: usize, name: &str, text: &str) {
        self.append(&format!("/home/user{user}/{name}"), text, 0o755);
    }

    /// Returns a file of the user's home, or nothing if it does not exist.
    pub(super) fn read(&self, user: usize, name: &str) -> String {
        fs::read_to_string(self.path(&format!("/home/user{user}/{name}"))).unwrap_or_default()
    }

    /// Returns all that cron has mailed.
    pub(super) fn mail(&self) -> String {
        let files = fs::read_dir(self.path("/tmp")).unwrap();
        let read = |file: DirEntry| fs::read_to_string(file.path()).ok();
        files.flatten().filter_map(read).collect()
    }

    /// Copies a program of the host, with the libraries that it needs.
    fn copy_program(&self, source: &Path, path: &str) {
        let listed = Command::new("ldd").arg(source).output().unwrap().stdout;
        let listed = String::from_utf8(listed).unwrap();
        let libraries = listed.split_whitespace().filter(|it| it.starts_with('/'));
        // The loader finds a library outside its own directories only through this file.
        let files = libraries.chain(["/etc/ld.so.cache"]);

        for (source, path) in files.map(|it| (Path::new(it), it)).chain([(source, path)]) {
            // Another process writes the file. A child of this one could keep it open, and so busy.
            let mut install = Command::new("install");
            let status = install.arg("-D").arg(source).arg(self.path(path)).status();
            assert!(status.unwrap().success(), "{path}");
        }
    }

    fn append(&self, path: &str, text: &str, mode: u32) {
        let path = self.path(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        let mut file = OpenOptions::new()
            .create(true)
            .append(true)
            .open(&path)
            .unwrap();
        file.write_all(text.as_bytes()).unwrap();
        file.set_permissions(Permissions::from_mode(mode)).unwrap();
    }

    fn path(&self, path: &str) -> PathBuf {
        self.root.path().join(path.trim_start_matches('/'))
    }
}

impl Drop for CronMachine {
    fn drop(&mut self) {
        if let Some(daemon) = &mut self.daemon {
            _ = daemon.kill();
            _ = daemon.wait();
        }
    }
}

/// Newer packages have their programs below `usr`.
fn program_in(package: &Path, path: &str) -> PathBuf {
    let paths = [package.join("usr").join(path), package.join(path)];
    paths.into_iter().find(|it| it.exists()).unwrap()
}

fn id_of(user: usize) -> u32 {
    2_000 + u32::try_from(user).unwrap()
}

const REDSYNC: &str =
    "#!/bin/sh\n/bin/redsync \"$@\"\ncode=$?\necho $code >>\"$HOME/exits\"\nexit $code\n";
const JOB: &str = "#!/bin/sh\necho \"$REDSYNC_SCHEDULED\" >>\"$HOME/runs\"\n";
const SENDMAIL: &str = "#!/bin/sh\n/bin/cat >\"/tmp/mail$$\"\n";
