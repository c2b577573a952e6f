//! Tests the contract of `sys` on the system that runs the tests.

use std::path::Path;

#[test]
fn no_other_module_asks_for_the_system() {
    const SIGNS: [&str; 6] = [
        "target_",
        "std::os::",
        "rustix",
        "nix::",
        "winsafe",
        "sysctl",
    ];
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut paths = vec![source.clone()];
    while let Some(path) = paths.pop() {
        if path.is_dir() && path != source.join("sys") {
            paths.extend(path.read_dir().unwrap().map(|entry| entry.unwrap().path()));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let text = std::fs::read_to_string(&path).unwrap();
            for line in text
                .lines()
                .filter(|line| !line.trim_start().starts_with("//"))
                // A test may need one system.
                .filter(|line| !line.starts_with("#[cfg(all(test, "))
            {
                let mut words = line.split(|letter: char| !letter.is_alphanumeric());
                let has_condition =
                    line.contains("cfg") && words.any(|word| word == "unix" || word == "windows");
                let has_sign = SIGNS.iter().any(|sign| line.contains(sign));
                assert!(
                    !has_condition && !has_sign,
                    "move this from {} to sys: {line}",
                    path.display()
                );
            }
        }
    }
}

#[cfg(feature = "sqlite")]
mod stores {
    use std::io::ErrorKind;
    use std::process::{Command, Stdio};

    use crate::sys;

    #[test]
    fn a_killed_process_has_ended_and_a_running_one_has_not() {
        let reads_its_input = if cfg!(windows) { "cmd" } else { "cat" };
        let mut child = Command::new(reads_its_input)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .spawn()
            .unwrap();
        let pid = i64::from(child.id());

        assert!(!sys::has_ended(pid, None));
        assert!(!sys::has_ended(
            std::process::id().into(),
            sys::start_of_this_process()
        ));
        child.kill().unwrap();
        child.wait().unwrap();
        assert!(sys::has_ended(pid, None));
    }

    #[test]
    fn creating_a_file_never_replaces_one() {
        for mode in [0o600, 0o660] {
            let directory = tempfile::tempdir().unwrap();
            let path = directory.path().join("locks.db");
            assert_eq!(sys::file_id(&path), None);
            sys::create_file(&path, mode).unwrap();
            std::fs::write(&path, "leases").unwrap();

            assert_eq!(
                sys::create_file(&path, mode).unwrap_err().kind(),
                ErrorKind::AlreadyExists
            );

            assert_eq!(std::fs::read_to_string(&path).unwrap(), "leases");
            assert_eq!(directory.path().read_dir().unwrap().count(), 1);
            assert!(sys::file_id(&path).is_some());
        }
    }

    #[test]
    fn a_second_name_of_a_file_is_noticed() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("locks.db");
        sys::create_file(&path, 0o600).unwrap();
        let other_names = || sys::other_names(&path, &path.metadata().unwrap());
        assert_eq!(other_names(), None);

        std::fs::hard_link(&path, directory.path().join("second.db")).unwrap();

        assert!(other_names().is_some_and(|command| command.contains("locks.db")));
    }
}
