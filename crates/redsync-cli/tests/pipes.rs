//! Pipes in the text of `once -c`.

use crate::support::Machine;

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
    std::fs::create_dir(machine.path("bin")).unwrap();
    // A shell that lacks the option.
    std::fs::write(
        machine.path("plain"),
        "#!/bin/sh\ncase $2 in *pipefail*) exit 2;; esac\nexec /bin/sh \"$@\"\n",
    )
    .unwrap();
    machine.install(machine.path("plain"), "bin/sh", "755");
    let once = |text| {
        let program = env!("CARGO_BIN_EXE_redsync");
        let script = format!("PATH=$PWD/bin exec '{program}' once --every 1s job -c '{text}'");
        crate::support::finish(&mut machine.shell(&script))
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
