//! Pipes in the text of `once -c`.

use std::fs;

use crate::support::{Machine, Outcome, finish};

#[test]
fn a_pipe_fails_if_any_of_its_programs_does_but_only_under_once() {
    let machine = Machine::new();
    let once = |words: &[&str]| {
        machine.redsync([&["once", "--every", "1s", "--unknown", "run"], words].concat())
    };

    let failed = once(&["a", "-c", "(exit 3) | cat && echo moved"]);
    failed.exits(3);
    failed.stdout_is("");
    once(&["b", "-c", "set +o pipefail; false | true"]).exits(0);
    once(&["c", "--", "sh", "-c", "false | true"]).exits(0);
    machine.redsync(["run", "d", "-c", "false | true"]).exits(0);
}

#[test]
fn a_pipe_is_refused_if_no_shell_would_notice_its_failure() {
    let machine = Machine::new();
    fs::create_dir(machine.path("bin")).unwrap();
    // A shell that lacks the option.
    fs::write(
        machine.path("plain"),
        "#!/bin/sh\ncase $2 in *pipefail*) exit 2;; esac\nexec /bin/sh \"$@\"\n",
    )
    .unwrap();
    machine.install(machine.path("plain"), "bin/sh", "755");
    let once = |text| {
        let program = env!("CARGO_BIN_EXE_redsync");
        let script = format!("PATH=$PWD/bin exec '{program}' once --every 1s job -c '{text}'");
        finish(&mut machine.shell(&script))
    };

    let refused = once("echo a | :");

    refused.exits(64);
    refused.stderr_has("install bash");
    once("false || echo b").stdout_is("b\n");
}

#[test]
fn a_text_with_a_pipe_stops_and_prints_as_under_sh() {
    let machine = Machine::new();
    let texts = [
        ". ./missing; echo on | cat",
        "echo -n 'a\\tb' {c,d} | cat",
        "set -e; x=$(false; echo on); echo $x | cat",
        "readonly end=5 text=6; echo a | cat",
        r"PATH=/none; echo 'C:\users\x41\Eve \\x \u00e9' | /bin/cat",
    ];
    for (name, text) in ["a", "b", "c", "d", "e"].into_iter().zip(texts) {
        let plain = machine.redsync(["run", name, "-c", text]);
        let strict = machine.redsync(["once", "--every", "1h", name, "-c", text]);
        assert_eq!(strict.stdout, plain.stdout, "{text}");
    }
}

#[test]
fn a_match_of_grep_is_no_failure() {
    for question in [
        "yes paid | grep -q paid",
        "yes paid | cut -c1-4 | LC_ALL=C grep -Fxq paid",
        "line=$(yes paid | grep -m1 paid)",
    ] {
        let outcome = once(&format!("{question} || echo pays"), &[]);

        outcome.exits(0);
        outcome.stdout_is("");
    }
}

#[test]
fn a_text_with_both_kinds_of_pipe_is_refused() {
    // A subshell's choice says nothing about the pipes outside it.
    for first in ["echo began", "(set +o pipefail; yes | head -1)"] {
        let refused = once(&format!("{first}; {QUESTION}; {FAILED_DUMP}"), &[]);

        refused.exits(64);
        refused.stdout_is("");
        refused.stderr_has("`(set +o pipefail; … | grep -q …)`");
    }
}

#[test]
fn a_text_that_chooses_pipefail_may_have_both_kinds_of_pipe() {
    for text in [
        format!("(set +o pipefail; {QUESTION}); {FAILED_DUMP}"),
        format!("set +o pipefail; {QUESTION}; set -o pipefail; {FAILED_DUMP}"),
        format!("{QUESTION}; set -o pipefail; {FAILED_DUMP}"),
        format!("echo a | grep -q a; if false; then set +o pipefail; fi; {FAILED_DUMP}"),
    ] {
        let outcome = once(&text, &[]);

        outcome.exits(7);
        outcome.stdout_is("");
    }
}

#[test]
fn a_text_may_name_pipefail_without_having_a_pipe() {
    for text in [
        "set +o pipefail; echo ran",
        "\n set  +o\tpipefail && echo ran",
        "set +o pipefail\necho ran",
        "set -euo pipefail; echo ran",
        "cd .; set +o pipefail; echo ran",
    ] {
        once(text, &[]).stdout_is("ran\n");
    }
}

#[test]
fn a_text_that_begins_by_turning_pipefail_off_needs_no_bash() {
    let machine = Machine::new();
    fs::create_dir(machine.path("bin")).unwrap();
    std::os::unix::fs::symlink("/bin/sh", machine.path("bin/sh")).unwrap();
    let call = "PATH=$PWD/bin $redsync once --every 1h job -c 'set +o pipefail; false | echo ran'";

    let outcome = finish(&mut machine.shell(call));

    outcome.exits(0);
    outcome.stdout_is("ran\n");
}

#[test]
fn a_text_with_a_pipe_has_the_variables_that_sh_gives_it() {
    let exported = [("UID", "77"), ("GROUPS", "sales")];
    let function = [("BASH_FUNC_date%%", "() { echo function; }")];
    let cases: [(&str, &[(&str, &str)]); 8] = [
        ("UID=1000; echo $UID | cat", &[]),
        ("GROUPS='sales ops'; echo $GROUPS | cat", &[]),
        ("echo ${BASH+set} ${BASH_VERSION+set} $0 $# | cat", &[]),
        ("printenv UID GROUPS | cat", &[]),
        ("printenv UID GROUPS | cat", &exported),
        ("false; echo on | cat", &[("SHELLOPTS", "errexit")]),
        ("echo none* | cat", &[("BASHOPTS", "nullglob")]),
        ("date +program | cat", &function),
    ];
    for (text, variables) in cases {
        let plain = call(&["run", "job", "-c", text], variables);

        once(text, variables).stdout_is(&plain.stdout);
    }
}

#[track_caller]
fn once(text: &str, variables: &[(&str, &str)]) -> Outcome {
    call(&["once", "--every", "1h", "job", "-c", text], variables)
}

/// Runs redsync on a new machine, so that the job is due.
#[track_caller]
fn call(arguments: &[&str], variables: &[(&str, &str)]) -> Outcome {
    let machine = Machine::new();
    finish(machine.command(arguments).envs(variables.iter().copied()))
}

/// `yes` never ends by itself, so it always dies when `grep` leaves.
const QUESTION: &str = "yes paid | grep -q paid || echo pays";
const FAILED_DUMP: &str = "(exit 7) | cat";
