//! `JobFile` keeps a job's local record.

use std::fs;
use std::time::Duration;

use redsync::{JobFile, JobMemory};

use crate::support::warnings::warnings_during;

/// The record 0, 1, …, 47, with the expiry 1,804,732,500.
const RECORDED: &str = "72656473796e6331000102030405060708090a0b0c0d0e0f101112131415161718191a1b\
    1c1d1e1f202122232425262728292a2b2c2d2e2f5408926b00000000d52fef72a759f8ad";

fn recorded() -> Vec<u8> {
    let byte = |at| u8::from_str_radix(&RECORDED[at..at + 2], 16).unwrap();
    (0..RECORDED.len()).step_by(2).map(byte).collect()
}

#[test]
fn a_file_has_this_format_in_all_versions() {
    let directory = tempfile::tempdir().unwrap();
    let [old, new] = ["old", "new/job"].map(|name| directory.path().join(name));
    let (record, expiry) = (
        std::array::from_fn(|at| at as u8),
        Duration::from_secs(1_804_732_500),
    );
    fs::write(&old, recorded()).unwrap();

    JobFile::new(&new).write(record, expiry).unwrap();

    assert_eq!(JobFile::new(old).read(), Some((record, expiry)));
    assert_eq!(fs::read(new).unwrap(), recorded());
}

#[test]
fn a_damaged_file_counts_as_empty_and_is_replaced() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("job");
    let flipped = (0..72).map(|at| {
        let mut content = recorded();
        content[at] ^= 1;
        content
    });
    let cut = [0, 71].map(|length| recorded()[..length].to_vec());

    for content in flipped.chain(cut) {
        fs::write(&path, content).unwrap();
        let file = JobFile::new(&path);
        assert_eq!(file.load(), [0; 48]);
        file.store([7; 48]);
        assert_eq!(file.load(), [7; 48]);
    }
}

#[test]
fn a_write_that_fails_warns_and_leaves_no_file() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("job");
    fs::create_dir(&path).unwrap();

    let warnings = warnings_during(|| JobFile::new(&path).store([7; 48]));

    assert!(
        warnings[0].contains("local record was not stored"),
        "{warnings:?}"
    );
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
}

#[test]
fn a_file_is_overwritten_if_no_second_one_can_be_created() {
    let directory = tempfile::tempdir().unwrap();
    // The name of the temporary file would be too long.
    let path = directory.path().join("j".repeat(250));
    fs::write(&path, recorded()).unwrap();

    JobFile::new(&path).store([7; 48]);

    assert_eq!(JobFile::new(path).load(), [7; 48]);
}
