//! Recognises a `grep` that leaves at a match, from the words of its command. It reads the options as GNU grep does:
//! in clusters, abbreviated, and also after the pattern.

/// What the arguments of a `grep` say.
#[derive(Default)]
pub(super) struct Grep {
    /// True with `-q` or `-m`.
    pub(super) leaves_early: bool,
    has_pattern_option: bool,
    operands: usize,
}

impl Grep {
    /// Returns `None` if the command `words` runs another program.
    pub(super) fn parse(words: &[&str]) -> Option<Self> {
        let mut grep = Self::default();
        let mut arguments = arguments_of_grep(words)?.iter();

        while let Some(&argument) = arguments.next() {
            let value_follows = if argument == "--" {
                grep.operands += arguments.len();
                break;
            } else if let Some(option) = argument.strip_prefix("--") {
                grep.read_long_option(option)
            } else if let Some(letters) = argument.strip_prefix('-') {
                grep.read_short_options(letters)
            } else {
                grep.operands += 1;
                false
            };
            if value_follows {
                arguments.next();
            }
        }
        Some(grep)
    }

    /// Returns true if it searches files in place of its stdin.
    pub(super) const fn names_files(&self) -> bool {
        if self.has_pattern_option {
            self.operands > 0
        } else {
            self.operands > 1
        }
    }

    /// Returns true if the next argument is the option's value.
    fn read_long_option(&mut self, option: &str) -> bool {
        let (name, has_value) = match option.split_once('=') {
            Some((name, _)) => (name, true),
            None => (option, false),
        };

        if "quiet".starts_with(name) || "silent".starts_with(name) {
            self.leaves_early = true;
            return false;
        }
        if "max-count".starts_with(name) {
            self.leaves_early = true;
        } else if name == "regexp" || name == "file" {
            self.has_pattern_option = true;
        } else {
            return false;
        }
        !has_value
    }

    /// Returns true if the next argument is the value of the last option.
    fn read_short_options(&mut self, letters: &str) -> bool {
        for (index, letter) in letters.char_indices() {
            match letter {
                'q' | 'm' => self.leaves_early = true,
                'e' | 'f' => self.has_pattern_option = true,
                // The name of a variable follows.
                '$' => break,
                _ => {}
            }
            if LETTERS_WITH_VALUE.contains(letter) {
                return index + 1 == letters.len();
            }
        }
        false
    }
}

/// Returns what follows the name of grep. Assignments may precede that name, and wrappers with their arguments.
fn arguments_of_grep<'a>(words: &'a [&'a str]) -> Option<&'a [&'a str]> {
    let mut follows_option = false;
    for (index, word) in words.iter().enumerate() {
        let program = word.rsplit('/').next().unwrap_or_default();
        let is_assignment = word.contains('=');
        if !is_assignment && is_grep(program) {
            return Some(&words[index + 1..]);
        }

        let is_option = word.starts_with('-');
        let is_number = word.starts_with(|it: char| it.is_ascii_digit());
        let may_belong_to_wrapper = index > 0 && (is_option || follows_option || is_number);
        if !is_assignment && !WRAPPERS.contains(&program) && !may_belong_to_wrapper {
            return None;
        }
        follows_option = is_option;
    }
    None
}

/// Accepts the whole family, such as `egrep` and `zgrep`, and also `${GREP}` and `$(which grep)`.
fn is_grep(program: &str) -> bool {
    let name = program.trim_end_matches(['}', ')', '`']).to_lowercase();
    name == "rg" || (name.ends_with("grep") && name != "pgrep")
}

/// Programs that pass their stdin on to the command in their arguments. `xargs` does not.
const WRAPPERS: [&str; 13] = [
    "busybox", "command", "doas", "env", "exec", "ionice", "nice", "nohup", "stdbuf", "sudo",
    "time", "timeout", "toybox",
];

const LETTERS_WITH_VALUE: &str = "efmdDABC";
