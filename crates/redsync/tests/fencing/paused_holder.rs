//! The example `paused_holder` prints what its description promises: without fences, a late write
//! destroys an update; with fences, the account refuses it.

use std::path::PathBuf;
use std::process::Command;
use std::sync::LazyLock;

const SOURCE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/examples/paused_holder.rs");

/// The example's binary. `scripts/test` builds it, and so does a `cargo test` of all targets.
fn program() -> PathBuf {
    // Cargo keeps a test program at some depth below `build`, which is beside `examples`.
    let test = std::env::current_exe().unwrap();
    let build = test.ancestors().find(|it| it.ends_with("build")).unwrap();
    let path = build.parent().unwrap().join(format!(
        "examples/paused_holder{}",
        std::env::consts::EXE_SUFFIX
    ));
    let build = "build it: cargo build -p redsync-lock --example paused_holder";
    let built = path
        .metadata()
        .unwrap_or_else(|error| panic!("{}: {error}; {build}", path.display()));
    let written = std::fs::metadata(SOURCE).unwrap();
    assert!(
        built.modified().unwrap() >= written.modified().unwrap(),
        "{} is out of date; {build}",
        path.display()
    );
    path
}

/// The output of the example, without and with fences.
static OUTPUT: LazyLock<[String; 2]> = LazyLock::new(|| {
    let files = redsync_testkit::temporary_directory();
    let mut example = Command::new(program());
    let ran = example.env("TMPDIR", files.path()).output().unwrap();
    let output = String::from_utf8(ran.stdout).unwrap();
    assert!(
        ran.status.success(),
        "{}: {output}{}",
        ran.status,
        String::from_utf8_lossy(&ran.stderr)
    );
    let (without, with) = output
        .split_once("WITH FENCES")
        .expect("the example prints both parts");
    [without.to_owned(), with.to_owned()]
});

/// Fails unless `output` contains all `steps` in this order.
#[track_caller]
fn assert_in_order(output: &str, steps: &[&str]) {
    let mut rest = output;
    for step in steps {
        rest = rest
            .split_once(step)
            .unwrap_or_else(|| panic!("{step:?} is missing or out of order:\n{output}"))
            .1;
    }
}

#[test]
fn without_fences_a_late_write_destroys_an_update() {
    let [without, _] = &*OUTPUT;
    assert_in_order(
        without,
        &[
            "A has the lock and reads 100\n",
            "A checks the lock: valid. It is about to write 110\n",
            "A is paused",
            "B has the lock and reads 100\n",
            "B writes 150\n",
            "A resumes\n",
            "A writes 110\n",
            "The account has 110 instead of 160",
        ],
    );
}

#[test]
fn with_fences_the_account_refuses_a_late_write_and_keeps_both_updates() {
    let [_, with] = &*OUTPUT;
    assert_in_order(
        with,
        &[
            "A has the lock with fence ",
            " and reads 100\n",
            "A checks the lock: valid. It is about to write 110\n",
            "A is paused",
            "B has the lock with fence ",
            " and reads 100\n",
            "B writes 150\n",
            "A resumes\n",
            "A writes 110 and is refused: the account has seen a larger fence. It starts again\n",
            "A has the lock with fence ",
            " and reads 150\n",
            "A writes 160\n",
            "The account has 160",
        ],
    );
}

#[test]
fn each_of_three_holders_has_a_larger_fence() {
    let [_, with] = &*OUTPUT;
    let fences = with
        .split("with fence ")
        .skip(1)
        .map(|rest| rest.split_once(' ').unwrap().0);
    let fences: Vec<redsync::Fence> = fences.map(|fence| fence.parse().unwrap()).collect();
    assert!(
        fences.len() == 3 && fences.is_sorted_by(|earlier, later| earlier < later),
        "{fences:?}"
    );
}
