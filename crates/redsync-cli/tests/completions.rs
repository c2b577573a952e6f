//! Runs the completion script in bash. The extended suite has fish and zsh.

use crate::support::completions::{COMMAND, machine, shell};

#[test]
fn bash_completes_a_command_where_one_begins() {
    for (line, words, completed) in [
        ("redsync run job zebra-c", "run job zebra-c", COMMAND),
        ("redsync run job -- zebra-c", "run job -- zebra-c", COMMAND),
        (
            "redsync run -q --expiry 3s job --try zebra-c",
            "run -q --expiry 3s job --try zebra-c",
            COMMAND,
        ),
        (
            "redsync --node x run -E 3 job zebra-c",
            "--node x run -E 3 job zebra-c",
            COMMAND,
        ),
        (
            "redsync lead --once job zebra-c",
            "lead --once job zebra-c",
            COMMAND,
        ),
        // As bash splits words.
        (
            "redsync run orders:42 zebra-c",
            "run orders : 42 zebra-c",
            COMMAND,
        ),
        (
            "redsync run --wait=3s o:42 zebra-c",
            "run --wait = 3s o : 42 zebra-c",
            COMMAND,
        ),
        // The command's arguments are files, not options of redsync.
        (
            "redsync run job ls lease.t",
            "run job ls lease.t",
            "lease.txt",
        ),
        ("redsync run job ls --exp", "run job ls --exp", ""),
        // redsync's own words.
        ("redsync run job --exp", "run job --exp", "--expiry"),
        ("redsync run zebra-c", "run zebra-c", ""),
        ("redsync run --owner zebra-c", "run --owner zebra-c", ""),
        ("redsync run job -c zebra-c", "run job -c zebra-c", ""),
        ("redsync unlock zebra-c", "unlock zebra-c", ""),
        ("redsync unl", "unl", "unlock"),
    ] {
        let machine = machine("bash");
        let words: Vec<&str> = words.split(' ').collect();
        let (current, count) = (words.last().unwrap(), words.len());
        let script = format!(
            "source ./script || exit\n\
             [[ $(complete -p redsync) == *' -F '* ]] || exit\n\
             function=$(complete -p redsync | sed 's/.* -F \\([^ ]*\\) .*/\\1/')\n\
             COMP_WORDS=(redsync {}) COMP_CWORD={count} COMP_LINE='{line}' COMP_POINT={}\n\
             \"$function\" redsync '{current}' \"${{COMP_WORDS[COMP_CWORD-1]}}\"\n\
             echo \"${{COMPREPLY[*]}}\"",
            words.join(" "),
            line.len(),
        );
        let outcome = shell(&machine, &["bash", "--norc", "--noprofile", "-c", &script]);
        assert_eq!(outcome.stderr, "", "{line}: {outcome}");
        assert_eq!(outcome.stdout.trim(), completed, "{line}: {outcome}");
    }
}
