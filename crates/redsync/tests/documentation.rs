//! The pages in `docs/` name tests, files and Rust code. All of them must exist and compile.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

/// The root of the repository.
const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");

#[test]
fn every_test_that_the_safety_page_names_exists() {
    let code = rust_files().iter().map(read).collect::<String>();
    let page = read(Path::new(ROOT).join("testing/safety-tests.md"));
    let tests: Vec<&str> = quoted(&page).filter(|text| is_test_name(text)).collect();
    assert!(
        tests.len() > 80,
        "the page names only {} tests",
        tests.len()
    );
    let functions: BTreeSet<&str> = code
        .split("fn ")
        .filter_map(|rest| Some(rest.split_once('(')?.0))
        .collect();
    let missing: Vec<_> = tests
        .iter()
        .filter(|name| !functions.contains(*name))
        .collect();
    assert!(
        missing.is_empty(),
        "testing/safety-tests.md names missing tests: {missing:#?}"
    );
}

#[test]
fn every_link_of_a_page_leads_to_a_file_and_its_heading() {
    let mut broken = Vec::new();
    for page in pages() {
        for rest in read(&page).split("](").skip(1) {
            let (link, _) = rest.split_once(')').expect("a link has an end");
            if !link.contains("://") && !resolves(link, &page) {
                broken.push(format!("{}: {link}", page.display()));
            }
        }
    }

    assert!(broken.is_empty(), "{broken:#?}");
}

#[test]
fn every_page_that_the_code_names_exists() {
    let readme = Path::new(ROOT).join("README.md");
    let ends_link = |letter: char| !letter.is_alphanumeric() && !"/-.#".contains(letter);

    let mut broken = Vec::new();
    for file in rust_files() {
        for word in read(&file).split(ends_link) {
            let link = word.trim_end_matches('.');
            if link.starts_with("docs/") && !resolves(link, &readme) {
                broken.push(format!("{}: {link}", file.display()));
            }
        }
    }

    assert!(broken.is_empty(), "{broken:#?}");
}

#[test]
fn every_file_of_tests_that_a_page_names_exists() {
    for page in pages() {
        let text = read(&page);
        for file in quoted(&text).filter_map(|text| text.strip_prefix("T/")) {
            let file = Path::new(ROOT).join("crates/redsync/tests").join(file);
            assert!(
                file.exists(),
                "{} names a missing file: {}",
                page.display(),
                file.display()
            );
        }
    }
}

#[test]
fn every_rust_block_of_a_page_is_compiled() {
    let doc_tests = read(Path::new(ROOT).join("crates/redsync/src/doctests.rs"));
    for page in pages() {
        let name = page
            .strip_prefix(ROOT)
            .expect("pages are in the repository");
        let name = name.to_string_lossy().replace('\\', "/");
        // The tests in `recipes/` compile and run the code of the two fencing pages.
        let is_compiled =
            name.ends_with("/fencing.md") || doc_tests.contains(&format!("../../../{name}\""));
        assert!(
            is_compiled || !read(&page).contains("```rust"),
            "add {name} to src/doctests.rs"
        );
    }
}

/// Otherwise a machine that lacks the nodes file runs its job beside the other machines.
#[test]
fn every_crontab_and_unit_names_its_nodes_file() {
    let mut checked = 0;
    for page in pages() {
        let text = read(&page);
        let blocks = text.split("```").skip(1).step_by(2);
        for block in blocks.filter(|it| it.starts_with("crontab") || it.contains("\nExecStart=")) {
            // BusyBox's cron ignores a variable on a line of its own.
            let setting = match block.starts_with("crontab") {
                true => "REDSYNC_NODES_FILE=/etc/redsync/nodes /usr/local/bin/redsync ",
                false => "REDSYNC_NODES_FILE=/",
            };
            // These refuse to run without nodes.
            let needs_nodes = block.contains("redsync once") || block.contains("redsync lead");
            assert!(needs_nodes || block.contains(setting), "{page:?}: {block}");
            checked += 1;
        }
    }
    assert_ne!(checked, 0);
}

#[test]
fn every_file_of_tests_is_in_a_program() {
    for manifest in files_of_packages("toml") {
        let (package, manifest) = (manifest.parent().unwrap(), read(&manifest));
        if !manifest.contains("autotests = false") {
            continue;
        }

        let mut compiled = Vec::new();
        for table in manifest
            .split("\n\n")
            .filter(|table| table.contains("[[test]]"))
        {
            let (_, path) = table.split_once("path = \"").expect("each test has a path");
            let root = package.join(path.split('"').next().unwrap());
            add_modules(&root, root.parent().unwrap(), &mut compiled);
        }
        for file in files(&package.join("tests"), "rs") {
            assert!(
                compiled.contains(&file),
                "declare {} in its main.rs",
                file.display()
            );
        }
    }
}

/// Adds the formatted `file` to `found`, with all modules that it declares below `folder`.
fn add_modules(file: &Path, folder: &Path, found: &mut Vec<PathBuf>) {
    let Ok(code) = fs::read_to_string(file) else {
        return;
    };
    found.push(file.to_owned());

    let mut parent = folder.to_owned();
    for line in code.lines() {
        let item = line.trim_start().trim_start_matches("pub(crate) ");
        let module = item.strip_prefix("mod ").unwrap_or_default();
        if let Some(name) = module.strip_suffix(';') {
            let folder = parent.join(name);
            add_modules(&folder.with_extension("rs"), &folder, found);
            add_modules(&folder.join("mod.rs"), &folder, found);
        } else if let Some(name) = module.strip_suffix(" {") {
            parent.push(name);
        } else if line == "}" {
            folder.clone_into(&mut parent);
        }
    }
}

#[test]
fn every_test_program_is_in_exactly_one_suite() {
    for manifest in files_of_packages("toml") {
        let text = read(&manifest);
        for table in text
            .split("\n\n")
            .filter(|table| table.contains("[[test]]"))
        {
            assert_eq!(
                table.contains("\ntest = false"),
                table.contains("name = \"extended-"),
                "{}: only the programs called extended-* have `test = false`",
                manifest.display()
            );
        }
    }
}

#[test]
fn every_test_that_reads_proc_is_marked_for_linux() {
    let mut unmarked = Vec::new();
    for file in rust_files() {
        let (name, code) = (file.file_stem().unwrap().to_string_lossy(), read(&file));
        if !file.iter().any(|part| part == "tests")
            || code.contains("#![cfg(target_os = \"linux\")]")
        {
            continue;
        }
        // An item's closing brace stands in the first column. One that names the system takes care
        // of itself.
        let items = code
            .split("\n}\n")
            .map(|item| item.lines().filter(|it| !it.trim().starts_with("//")));
        let items = items.map(|lines| lines.collect::<Vec<_>>().join("\n"));
        let is_marked =
            |item: &String| item.contains("target_os = \"linux\"") || item.contains("#[ignore");
        let items: Vec<String> = items.filter(|item| !is_marked(item)).collect();
        // Each function that names one of these is added to them.
        let (mut signs, mut next) = (vec!["/proc/".to_owned()], 0);
        while let Some(sign) = signs.get(next).cloned() {
            next += 1;
            let uses = items
                .iter()
                .flat_map(|item| item.match_indices(&sign).map(|(at, _)| &item[..at]));
            for (before, rest) in uses.filter_map(|before| before.rsplit_once("fn ")) {
                let function = format!("{}(", rest.split(['(', '<']).next().unwrap());
                if !rest.is_empty() && !signs.contains(&function) {
                    let is_test = before.contains("#[test]") || before.contains("#[tokio::test");
                    unmarked.extend(is_test.then(|| format!("{name}::{function})")));
                    signs.push(function);
                }
            }
        }
    }
    unmarked.retain(|test| !test.starts_with("documentation::"));
    assert!(
        unmarked.is_empty(),
        "mark these with #[cfg_attr(not(target_os = \"linux\"), ignore = …)]: {unmarked:#?}"
    );
}

/// Returns true if the target of a link on `page` exists, including the heading after a `#`.
fn resolves(link: &str, page: &Path) -> bool {
    let (name, fragment) = link.split_once('#').unwrap_or((link, ""));
    let target = if name.is_empty() {
        page.to_owned()
    } else {
        page.with_file_name(name)
    };

    if fragment.is_empty() || !target.exists() {
        return target.exists();
    }

    let text = read(target);
    let mut headings = text.lines().filter(|line| line.starts_with('#'));
    headings.any(|heading| anchor(heading) == fragment)
}

/// Returns the anchor that GitHub gives to a heading.
fn anchor(heading: &str) -> String {
    let mut anchor = heading.trim_start_matches(['#', ' ']).to_lowercase();
    anchor.retain(|letter| letter.is_alphanumeric() || " -_".contains(letter));
    anchor.replace(' ', "-")
}

/// The manual, and the pages outside of `docs/`.
fn pages() -> Vec<PathBuf> {
    let folders = ["docs", "crates/redsync-cli/manual"];
    let mut pages: Vec<PathBuf> = folders
        .iter()
        .flat_map(|folder| files(&Path::new(ROOT).join(folder), "md"))
        .collect();
    for name in [
        "README.md",
        "CHANGELOG.md",
        "CONTRIBUTING.md",
        "SECURITY.md",
        "recipes/README.md",
        "recipes/fencing.md",
        "recipes/patterns.md",
        "scripts/README.md",
        "testing/README.md",
        "testing/bench/README.md",
        "testing/safety-tests.md",
    ] {
        pages.push(Path::new(ROOT).join(name));
    }
    pages
}

/// Returns the texts in backticks, without those that contain a line break.
fn quoted(page: &str) -> impl Iterator<Item = &str> {
    page.lines()
        .flat_map(|line| line.split('`').skip(1).step_by(2))
}

/// True for texts such as `a_majority_is_more_than_half`.
fn is_test_name(text: &str) -> bool {
    let is_identifier =
        |letter: char| letter.is_ascii_lowercase() || letter.is_ascii_digit() || letter == '_';
    text.chars().all(is_identifier) && text.matches('_').count() >= 3
}

/// The code of the published crates, and of those that test them.
fn rust_files() -> Vec<PathBuf> {
    files_of_packages("rs")
}

fn files_of_packages(extension: &str) -> Vec<PathBuf> {
    let folders = ["crates", "recipes", "testing"].map(|folder| Path::new(ROOT).join(folder));
    folders
        .iter()
        .flat_map(|folder| files(folder, extension))
        .collect()
}

pub(crate) fn files(directory: &Path, extension: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).expect("the directory exists") {
        let path = entry.expect("the directory can be read").path();
        if path.is_dir() {
            found.extend(files(&path, extension));
        } else if path.extension().is_some_and(|found| found == extension) {
            found.push(path);
        }
    }
    found
}

fn read(path: impl AsRef<Path>) -> String {
    let path = path.as_ref();
    fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}
