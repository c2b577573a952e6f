//! The blocking interface has each public method of the async one, or this file says why not.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use crate::documentation::files;

const BLOCKS_ANYWAY: &str = "the blocking `run` takes a closure that may block";

/// What only the async interface has, and why.
const DIFFERENCES: &[(&str, &str)] = &[
    (
        "Redsync::builder",
        "both interfaces use one builder: `blocking::Redsync::build` takes it",
    ),
    ("Redsync::find_jobs", "it is hidden, and serves the command"),
    ("Redsync::health", "it is hidden, and serves the command"),
    (
        "Redsync::pause_rule",
        "it is hidden, and serves the command",
    ),
    (
        "Redsync::has_default_pause",
        "it is hidden, and serves the command",
    ),
    (
        "Guards::extend_without_retries",
        "it is hidden, and serves the command",
    ),
    ("Guards::held_since", "it is hidden, and serves the command"),
    (
        "Redsync::control_job",
        "it is hidden, and serves the command",
    ),
    ("Observer::poll", "it is hidden, and serves the command"),
    ("Once::begin_with", "it is hidden, and serves the command"),
    ("Turn::into_parts", "it is hidden, and serves the command"),
    ("Attempt::end", "it is hidden, and serves the command"),
    ("Mutex::run_blocking", BLOCKS_ANYWAY),
    ("Mutex<Fence>::run_blocking", BLOCKS_ANYWAY),
    ("ReentrantMutex::run_blocking", BLOCKS_ANYWAY),
    ("ReentrantMutex<Fence>::run_blocking", BLOCKS_ANYWAY),
    ("LockAll::run_blocking", BLOCKS_ANYWAY),
    ("LockAll<Fence>::run_blocking", BLOCKS_ANYWAY),
    ("Semaphore::run_blocking", BLOCKS_ANYWAY),
    ("Semaphore<Fence>::run_blocking", BLOCKS_ANYWAY),
    ("Once::run_blocking", BLOCKS_ANYWAY),
];

#[test]
fn each_async_method_has_a_blocking_form_or_a_reason() {
    let (mut asynchronous, mut blocking, mut mirrored) =
        (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    for file in files(&source, "rs") {
        let module = file.strip_prefix(&source).unwrap().to_str().unwrap();
        // Nodes serve both interfaces, and the module `go` has no blocking form.
        if module.starts_with("node") || module.starts_with("go") {
            continue;
        }
        let is_blocking = module.starts_with("blocking");
        for Method { of, name, is_async } in methods(&fs::read_to_string(&file).unwrap()) {
            if is_blocking || (is_async && of != "Builder") {
                mirrored.insert(of.clone());
            }
            if is_blocking {
                &mut blocking
            } else {
                &mut asynchronous
            }
            .insert((of, name));
        }
    }
    assert!(
        blocking.len() > 80,
        "only {} methods were found",
        blocking.len()
    );

    let missing = asynchronous
        .difference(&blocking)
        .filter(|(of, _)| mirrored.contains(of));
    let missing: BTreeSet<String> = missing.map(|(of, name)| format!("{of}::{name}")).collect();

    assert_eq!(
        missing,
        DIFFERENCES
            .iter()
            .map(|(method, _reason)| (*method).to_owned())
            .collect()
    );
}

struct Method {
    /// The type, with `<Fence>` if only its fenced form has the method.
    of: String,
    name: String,
    is_async: bool,
}

/// Returns the public methods in formatted `code`. All options of a type count as one method,
/// because one macro defines them.
fn methods(code: &str) -> Vec<Method> {
    let (mut found, mut of) = (Vec::new(), String::new());
    let type_in = |word: &str| word.trim_end_matches(',').replace("<F>", "");
    for line in code.lines() {
        let words: Vec<&str> = line.split_whitespace().collect();
        if line.starts_with("impl") && line.ends_with('{') {
            of = type_in(words[words.len() - 2]);
        } else if line.starts_with("option_methods!") {
            found.push(Method {
                of: type_in(words[1]),
                name: "options".into(),
                is_async: false,
            });
        } else if line.starts_with("    pub ")
            && let Some((qualifiers, rest)) = line.split_once(" fn ")
        {
            let name = rest.split(['(', '<']).next().unwrap().to_owned();
            found.push(Method {
                of: of.clone(),
                name,
                is_async: qualifiers.ends_with("async"),
            });
        }
    }
    found
}
