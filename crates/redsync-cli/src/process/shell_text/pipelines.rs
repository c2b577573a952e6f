//! Finds the pipelines of a shell text, and whether the text sets `pipefail` itself.
//!
//! A pipeline is a *question* if a later stage is a `grep` that leaves at a match. The stages before it then die of
//! SIGPIPE, so `pipefail` would turn a match into a failure.

use super::grep::Grep;
use super::tokens::{Token, tokenize};

/// The kinds of pipeline that depend on how the text's shell is started. A pipeline does not if the text has set or
/// unset `pipefail` before it.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Pipelines {
    pub(super) has_question: bool,
    pub(super) has_other: bool,
    /// True if the text sets or unsets the option anywhere.
    pub(super) names_pipefail: bool,
    /// True if it does so in its own shell, and not only in a subshell.
    pub(super) chooses_itself: bool,
}

/// Whether a shell has set or unset `pipefail` before a command.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Choice {
    Open,
    /// It has, in a branch or a function that may not have run.
    Possible,
    Made,
}

impl Pipelines {
    pub(super) fn of(text: &str) -> Self {
        let mut found = Self::default();
        found.chooses_itself = found.add(&tokenize(text), Choice::Open) != Choice::Open;
        found
    }

    /// Adds the pipelines of `commands`, given the `choice` of their shell before them. Returns its choice after them.
    fn add(&mut self, commands: &[Token], mut choice: Choice) -> Choice {
        for pipeline in pipelines(commands) {
            if pipeline.contains(&Token::Pipe) {
                match (stages(pipeline).skip(1).any(leaves_early), choice) {
                    (true, Choice::Open) => self.has_question = true,
                    (false, Choice::Open | Choice::Possible) => self.has_other = true,
                    _ => {}
                }
            }

            for token in pipeline {
                match token {
                    Token::Compound(inner) => {
                        let is_changed = self.add(inner, choice) != choice;
                        if is_changed {
                            choice = Choice::Possible;
                        }
                    }
                    // A choice ends with its subshell.
                    Token::Subshell(inner) => _ = self.add(inner, choice),
                    _ => {}
                }
            }

            if chooses_pipefail(&words(pipeline)) {
                self.names_pipefail = true;
                choice = Choice::Made;
            }
        }
        choice
    }
}

/// Returns true if `stage` stops reading its pipe at a match.
fn leaves_early(stage: &[Token]) -> bool {
    let is_such_a_grep = Grep::parse(&words(stage)).is_some_and(|grep| grep.leaves_early);
    is_such_a_grep || has_nested_grep_on_stdin(stage)
}

/// Finds the grep of `… | { read header; grep -q x; }`, but not that of `… | while read f; do grep -q x "$f"; done`.
fn has_nested_grep_on_stdin(stage: &[Token]) -> bool {
    let nested = stage.iter().filter_map(|token| match token {
        Token::Subshell(inner) | Token::Compound(inner) => Some(inner.as_slice()),
        _ => None,
    });
    let first_stages = nested
        .flat_map(pipelines)
        .filter_map(|it| stages(it).next());

    for command in first_stages.filter(|it| !it.contains(&Token::Input)) {
        let grep = Grep::parse(&words(command));
        let asks_stdin = grep.is_some_and(|grep| grep.leaves_early && !grep.names_files());
        if asks_stdin || has_nested_grep_on_stdin(command) {
            return true;
        }
    }
    false
}

/// Returns true for a command such as `set +o pipefail` or `set -euo pipefail`.
fn chooses_pipefail(words: &[&str]) -> bool {
    let (["set", arguments @ ..] | ["command" | "builtin", "set", arguments @ ..]) = words else {
        return false;
    };
    let takes_name = |option: &str| option.starts_with(['-', '+']) && option.contains('o');
    arguments
        .windows(2)
        .any(|pair| takes_name(pair[0]) && pair[1] == "pipefail")
}

fn pipelines(commands: &[Token]) -> impl Iterator<Item = &[Token]> {
    commands.split(|token| *token == Token::Separator)
}

fn stages(pipeline: &[Token]) -> impl Iterator<Item = &[Token]> {
    pipeline.split(|token| *token == Token::Pipe)
}

fn words(command: &[Token]) -> Vec<&str> {
    let words = command.iter().filter_map(|token| match token {
        Token::Word(word) => Some(word.as_str()),
        _ => None,
    });
    words.collect()
}

#[cfg(test)]
mod tests {
    use super::Pipelines;

    /// Whether a text has a question, and whether it has another pipeline.
    type Kinds = (bool, bool);
    const NONE: Kinds = (false, false);
    const QUESTION: Kinds = (true, false);
    const OTHER: Kinds = (false, true);
    const BOTH: Kinds = (true, true);

    #[track_caller]
    fn assert_all(expected: Kinds, texts: &[&str]) {
        for text in texts {
            let found = Pipelines::of(text);
            assert_eq!((found.has_question, found.has_other), expected, "{text}");
        }
    }

    #[test]
    fn only_a_pipe_that_the_shell_reads_counts() {
        assert_all(
            OTHER,
            &[
                "a | b",
                "a|b && c",
                "a || b | c",
                "(a | b)",
                "a | grep ')'",
                "x=$(a | b)",
                r#"echo "$(a | b)""#,
                r#"echo "`a | b`""#,
                "echo \\| | b",
                "cat <<END | b\nEND",
                "cat <<-END\n\tit's\n\tEND\na | b",
                "cat <<END\n$(a | b)\nEND",
                "case x in a|b) c | d;; esac",
                r#"echo "$(case x in a) b;; esac; c | d)""#,
                r"echo $'it\'s' | b",
                r#"echo "${x:-it's}" ${y:-'"'} $# a#b | c"#,
                "echo ${x:-$(a | b)}",
                "echo $((1 << 2))\na | b",
            ],
        );
        assert_all(
            NONE,
            &[
                "a || b",
                "a >| f",
                "echo ${x%%|*}",
                "echo $(((1 | 2) | 4))",
                "psql <<END || b\nselect a || b, c | d\nEND",
                "cat <<'END'\n$(a | b)\nEND",
                "echo 'a|b' \"c|d\" e\\|f",
                "a # b | c",
                "case x in a|b|c) d;; esac",
                "case $(a) in\n (b | 'c') d;;\n e|f) g\nesac",
                "grep -q x file",
            ],
        );
    }

    #[test]
    fn a_grep_that_leaves_early_makes_a_question_in_any_spelling() {
        for grep in [
            "grep -q x",
            "grep -Fxqs x",
            "grep -qe x",
            "grep -e x -q",
            "grep x '-q'",
            "grep -A 1 -m1 x",
            "grep -im 1 x",
            "grep --quiet x",
            "grep --sil x",
            "grep --max-count=1 x",
            "grep 2>&1 -q x",
            "2>/dev/null grep -q x",
            "grep \\\n -q x",
            "egrep -q 'a|b'",
            "zgrep -q x",
            "rg -q x",
            "/bin/grep -q x",
            "\\grep -q x",
            "\"${GREP}\" -q x",
            "LC_ALL=C TZ='a b' grep -q x",
            "busybox grep -q x",
            "/usr/bin/env -i LC_ALL=C grep -q x",
            "sudo -u shop timeout 5 grep -q x",
        ] {
            assert_all(QUESTION, &[&format!("a | {grep}")]);
        }
    }

    #[test]
    fn a_question_is_found_wherever_it_stands() {
        assert_all(
            QUESTION,
            &[
                "zcat f | cut -f1 | grep -q x || pay",
                "a | grep -m1 x | cut -f1",
                "a |\n # why\n grep -q x",
                "a \\\n | \\\n grep -q x",
                "if ! a | grep -q x; then b; elif c|grep -q y; then d; fi",
                "until a | grep -q x; do echo done; done",
                "(a | grep -q x) || { b | grep -q y; }",
                "paid() { a | grep -q x; }; paid",
                r#"[ -n "$(a | grep -m1 ")")" ]"#,
                "x=`a | grep -m1 x`",
                r#"x="`a | grep -m1 \"b|c\"`""#,
                "cat <<END | grep -q x\na | b\nEND",
                "case x in a|b) c | grep -q x;; esac",
                r"echo $'it\'s' | grep -q x",
                "a | (grep -q x)",
                "a | { read header; grep -m 1 -e x; }",
                "a | if grep -q x; then b; fi",
            ],
        );
    }

    #[test]
    fn a_stage_that_reads_all_of_its_pipe_makes_no_question() {
        assert_all(
            OTHER,
            &[
                "a | gzip -q",
                "a | grep x | sort -m",
                "a | grep -e -q",
                "a | grep -ve -q",
                "a | grep -eterm",
                "a | grep --regexp -q",
                "a | grep -- -m",
                "a | grep 'rm -q x'",
                "a | grep -i$more x",
                "a | grep x > -q",
                "a | grep x # -q",
                "a | grep x\nls -q",
                "a | grep x && grep -q x file",
                "a | xargs grep -q x",
                "a | sudo tee grep -q",
                "grep -m1 x file | b",
                "a | gzip > \"$(grep -m1 x file)\"",
                "a | while read f; do grep -q x \"$f\"; grep -q y < \"$f\"; done",
                "sh -c 'a | grep -q x' && b | c",
            ],
        );
    }

    #[test]
    fn each_pipeline_is_judged_alone() {
        assert_all(
            BOTH,
            &[
                "a | grep -q x || b | c",
                "a | b\nc | grep -q x",
                "a | grep -q \"$(b | c)\"",
                "a | while read x; do b | grep -q x; done",
            ],
        );
    }

    #[test]
    fn a_choice_of_the_text_lasts_until_its_subshell_ends() {
        assert_all(NONE, &["set -euo pipefail; { a | b; }; (c | grep -q x)"]);
        assert_all(
            OTHER,
            &["if a; then set +o pipefail; fi; b | c; d | grep -q x"],
        );
        assert_all(OTHER, &["(set +o pipefail; a | grep -q x); b | c"]);
        assert_all(QUESTION, &["a | grep -q x; set -e -o pipefail; b | c"]);
    }

    #[test]
    fn only_the_texts_own_shell_can_name_the_option() {
        for text in [
            "bash -o pipefail -c x",
            "ssh db 'set -o pipefail; a'",
            "echo set -o pipefail",
            "set -- pipefail",
            "a # set -o pipefail",
        ] {
            assert!(!Pipelines::of(text).names_pipefail, "{text}");
        }
    }
}
