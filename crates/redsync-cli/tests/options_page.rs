//! The tables of `docs/reference/options.md` agree with the library's defaults and the command's help.

use std::collections::BTreeMap;

use redsync::{Builder, LockOptions, Wait};
use redsync_proto::{DriftFactor, Proposal, TimeoutFactor};

use crate::support::Machine;

#[test]
fn the_page_has_each_option_of_a_lock_with_its_default() {
    let page = defaults_by_column(0);
    let shown = format!("{:#?}", LockOptions::new());
    let fields: Vec<_> = shown
        .lines()
        .filter_map(|line| line.strip_prefix("    ")?.split_once(": "))
        .filter(|(name, _)| !name.starts_with(' '))
        .collect();
    assert!(fields.len() >= 18, "{shown}");

    for (field, value) in fields {
        let option = field.replace("succession", "barging");
        let default = *page.get(&*option).unwrap_or_else(|| panic!("no {option}"));
        let is_right = match (field, value.trim_end_matches(',')) {
            ("drift_factor", "None") => {
                DriftFactor::new(default.parse().unwrap()).unwrap() == DriftFactor::default()
            }
            ("timeout_factor", "None") => {
                TimeoutFactor::new(default.parse().unwrap()).unwrap() == TimeoutFactor::default()
            }
            ("fence_retention", "None") => {
                default == format!("{}d", Proposal::DEFAULT_RETENTION.as_secs() / 86_400)
            }
            ("wait", _) => {
                let unlimited = LockOptions::new().wait(Wait::forever());
                default == "no limit" && shown == format!("{unlimited:#?}")
            }
            // The other test compares these with the command's help.
            ("owner" | "restart_guard", "None") => true,
            (_, "None") => ["none", "no limit", "no minimum", "0s", "off"].contains(&default),
            (_, "true") => default == "on",
            (_, "false" | "HandOver") => default == "off",
            (_, value) => default == value,
        };
        assert!(is_right, "{option} is {value} but the page says {default}");
    }
    assert!(page["max_expiry"].starts_with(&format!("{:?} ", Builder::DEFAULT_MAX_EXPIRY)));
}

#[test]
fn the_page_and_the_help_give_the_same_defaults() {
    let page = defaults_by_column(1);
    let help = Machine::new().redsync(["run", "--help"]).stdout;
    let mut in_help = defaults_in_help(&help);

    for (option, default) in page.iter().filter(|(it, _)| it.starts_with("--")) {
        let shown = in_help.remove(*option);
        let shown = shown.unwrap_or_else(|| panic!("the help has no {option}"));
        assert_eq!(shown.as_deref().unwrap_or("off"), *default, "{option}");
    }

    // The page has the options that the library and the command share.
    let only_in_help = "--and --ask-signal --command --conflict-exit-code --exclusive --help \
                        --json --machine --no-fence --node --on-lost --permits --quiet --shared \
                        --signal-command-only --slots --try --verbose --warn-signal";
    assert_eq!(Vec::from_iter(in_help.into_keys()).join(" "), only_in_help);
}

/// Returns the default of each option that has a name in this column of the page's tables.
fn defaults_by_column(column: usize) -> BTreeMap<&'static str, &'static str> {
    let page = include_str!("../../../docs/reference/options.md");
    let rows = page.lines().filter_map(|line| {
        let cells: Vec<_> = line.strip_prefix('|')?.split('|').map(str::trim).collect();
        let name = cells[column].strip_prefix('`')?.strip_suffix('`')?;
        Some((name, cells[2]))
    });
    rows.collect()
}

/// Returns each long option, with the text of its `[default: …]`.
fn defaults_in_help(help: &str) -> BTreeMap<String, Option<String>> {
    let mut texts: Vec<(&str, Vec<&str>)> = Vec::new();
    for line in help.lines() {
        let begins_option = line.starts_with("  -") || line.starts_with("      --");
        let mut words = line.split_whitespace();
        if begins_option {
            texts.push((words.find(|it| it.starts_with("--")).unwrap(), Vec::new()));
        } else if let Some((_, text)) = texts.last_mut() {
            text.extend(words);
        }
    }

    let default_in = |text: &str| {
        let (_, rest) = text.split_once("[default: ")?;
        Some(rest.split_once(']')?.0.to_owned())
    };
    let defaults = texts.iter();
    defaults
        .map(|(option, text)| ((*option).to_owned(), default_in(&text.join(" "))))
        .collect()
}
