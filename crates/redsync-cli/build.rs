//! Passes the commit and the target to the program. Outside the repository, or without git,
//! GIT_COMMIT can name the commit. `scripts/as-mac` sets REDSYNC_AS_MAC.

use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;

fn main() {
    println!("cargo:rerun-if-changed=build.rs");
    println!("cargo:rerun-if-env-changed=GIT_COMMIT");
    println!(
        "cargo:rustc-env=BUILD_TARGET={}",
        env::var("TARGET").unwrap_or_default()
    );
    println!("cargo:rustc-check-cfg=cfg(as_mac)");
    if env::var_os("CARGO_FEATURE_SYSINFO").is_some() {
        println!("cargo:rerun-if-env-changed=REDSYNC_AS_MAC");
        if env::var_os("REDSYNC_AS_MAC").is_some() {
            println!("cargo:rustc-cfg=as_mac");
        }
    }

    // A published package lacks the testkit, and so leaves out the unit tests that need it.
    if Path::new("../../testing/testkit").exists() {
        println!("cargo:rustc-cfg=has_testkit");
    }

    let given = env::var("GIT_COMMIT")
        .ok()
        .filter(|commit| !commit.is_empty());
    if let Some(commit) = given.or_else(commit) {
        println!("cargo:rustc-env=GIT_COMMIT={commit}");
    }
}

/// The commit that is checked out. `None` outside the repository, because an unpacked package may
/// lie within another repository.
fn commit() -> Option<String> {
    let root = Path::new(&env::var_os("CARGO_MANIFEST_DIR")?).join("../..");
    if !root.join(".git").exists() {
        return None;
    }
    // Every commit and every checkout writes to this file.
    let log = PathBuf::from(git(
        &root,
        &[
            "rev-parse",
            "--path-format=absolute",
            "--git-path",
            "logs/HEAD",
        ],
    )?);
    if log.exists() {
        println!("cargo:rerun-if-changed={}", log.display());
    }
    git(&root, &["rev-parse", "--short=12", "HEAD"])
}

fn git(root: &Path, arguments: &[&str]) -> Option<String> {
    let output = Command::new("git")
        .arg("-C")
        .arg(root)
        .args(arguments)
        .output()
        .ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output
        .status
        .success()
        .then(|| text.trim().to_owned())
        .filter(|text| !text.is_empty())
}
