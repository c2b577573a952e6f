//! Splits shell text into words, pipes and nested commands, by the rules of POSIX. It expands nothing, and reports no
//! errors: whatever is not closed extends to the end of the text, and the shell will complain of it.

use std::mem;

/// A part of a shell text. Comments, patterns of `case` and reserved words leave no token of their own.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Token {
    /// A word without its quotes. Expansions stay as they were written.
    Word(String),
    Pipe,
    /// Whatever ends a pipeline, such as `;`, `&&`, a newline or `then`.
    Separator,
    /// A redirection from a file or a here-document.
    Input,
    /// A redirection to a file.
    Output,
    /// The commands in `(…)`, `$(…)` or backticks. Those of a substitution come before their word.
    Subshell(Vec<Token>),
    /// The commands in braces, `if`, `case` or a loop.
    Compound(Vec<Token>),
}

pub(super) fn tokenize(text: &str) -> Vec<Token> {
    Scanner::new(text).commands(None)
}

struct Scanner<'a> {
    rest: &'a str,
    /// Their bodies begin on the next line.
    here_documents: Vec<HereDocument>,
}

struct HereDocument {
    delimiter: String,
    strips_tabs: bool,
    /// False if the delimiter is quoted.
    is_expanded: bool,
}

/// The grammar of commands.
impl<'a> Scanner<'a> {
    const fn new(text: &'a str) -> Self {
        Self {
            rest: text,
            here_documents: Vec::new(),
        }
    }

    /// Reads commands up to and including `closer`, which is `)` or a reserved word.
    fn commands(&mut self, closer: Option<&str>) -> Vec<Token> {
        let mut tokens = Vec::new();
        loop {
            self.skip_blanks();
            if self.rest.is_empty() || (closer == Some(")") && self.eat(")")) {
                return tokens;
            }

            // Elsewhere, a reserved word is an ordinary one, as in `echo done`.
            let starts_command = !matches!(
                tokens.last(),
                Some(Token::Word(_) | Token::Input | Token::Output)
            );
            if starts_command {
                if closer.is_some_and(|closer| self.eat_word(closer)) {
                    return tokens;
                }
                if self.reserved_word(&mut tokens) {
                    continue;
                }
            }

            if !self.redirection(&mut tokens) && !self.operator(&mut tokens) {
                let word = self.word(&mut tokens);
                tokens.push(Token::Word(word));
            }
        }
    }

    /// Reads a reserved word, and the compound command that it opens. Returns false if there is none.
    fn reserved_word(&mut self, tokens: &mut Vec<Token>) -> bool {
        let word = self.next_raw_word();
        let closer = match word {
            "{" => Some("}"),
            "if" => Some("fi"),
            "case" => Some("esac"),
            "for" | "while" | "until" => Some("done"),
            "then" | "elif" | "else" | "do" | "!" => None,
            _ => return false,
        };

        self.eat(word);
        if word == "case" {
            self.case_header(tokens);
        }
        tokens.push(match closer {
            Some(_) => Token::Compound(self.commands(closer)),
            None => Token::Separator,
        });
        true
    }

    /// Reads the `WORD in PATTERNS)` after `case`.
    fn case_header(&mut self, tokens: &mut Vec<Token>) {
        self.word(tokens);
        self.skip_line_breaks(tokens);
        self.eat_word("in");
        self.case_patterns(tokens);
    }

    /// Reads `a|b)`, whose `|` is no pipe, and whose `)` closes nothing.
    fn case_patterns(&mut self, tokens: &mut Vec<Token>) {
        self.skip_line_breaks(tokens);
        if self.next_raw_word() == "esac" {
            return;
        }

        self.eat("(");
        loop {
            self.word(tokens);
            self.skip_blanks();
            if !self.eat("|") {
                break;
            }
        }
        self.eat(")");
    }

    /// Reads an operator other than a redirection. Returns false if there is none.
    fn operator(&mut self, tokens: &mut Vec<Token>) -> bool {
        if self.eat("(") {
            tokens.push(Token::Subshell(self.commands(Some(")"))));
        } else if self.eat_any(&[";;&", ";;", ";&"]) {
            self.case_patterns(tokens);
            tokens.push(Token::Separator);
        } else if self.eat_any(&["&&", "||", ";", "&", ")"]) {
            tokens.push(Token::Separator);
        } else if self.eat_any(&["|&", "|"]) {
            self.skip_line_breaks(tokens);
            tokens.push(Token::Pipe);
        } else if self.rest.starts_with('\n') {
            self.skip_line_breaks(tokens);
            tokens.push(Token::Separator);
        } else {
            return false;
        }
        true
    }

    /// Reads a redirection with its descriptor and its target. Returns false if there is none.
    fn redirection(&mut self, tokens: &mut Vec<Token>) -> bool {
        let operator = self.rest.trim_start_matches(|it: char| it.is_ascii_digit());
        let token = match operator.chars().next() {
            Some('<') => Token::Input,
            Some('>') => Token::Output,
            _ => return false,
        };

        self.rest = operator;
        if operator.starts_with("<<") && !operator.starts_with("<<<") {
            self.here_document_operator(tokens);
        } else {
            self.eat_any(&["<<<", "<&", "<>", "<", ">>", ">&", ">|", ">"]);
            self.word(tokens);
        }
        tokens.push(token);
        true
    }

    fn here_document_operator(&mut self, tokens: &mut Vec<Token>) {
        self.eat("<<");
        let strips_tabs = self.eat("-");
        let start = self.rest;
        let delimiter = self.word(tokens);
        let is_quoted = self.read_since(start).contains(['\'', '"', '\\']);
        self.here_documents.push(HereDocument {
            delimiter,
            strips_tabs,
            is_expanded: !is_quoted,
        });
    }

    /// Skips empty lines, and the bodies of here-documents apart from their substitutions.
    fn skip_line_breaks(&mut self, tokens: &mut Vec<Token>) {
        self.skip_blanks();
        while self.eat("\n") {
            for document in mem::take(&mut self.here_documents) {
                let body = self.here_document_body(&document);
                if document.is_expanded {
                    Scanner::new(body).quoted(None, tokens);
                }
            }
            self.skip_blanks();
        }
    }

    fn here_document_body(&mut self, document: &HereDocument) -> &'a str {
        let start = self.rest;
        while !self.rest.is_empty() {
            let mut line = self.read_through('\n');
            if document.strips_tabs {
                line = line.trim_start_matches('\t');
            }
            if line == document.delimiter {
                break;
            }
        }
        self.read_since(start)
    }

    /// Skips blanks, continuations of the line, and a comment.
    fn skip_blanks(&mut self) {
        while self.eat_any(&[" ", "\t", "\\\n"]) {}
        if self.rest.starts_with('#') {
            self.rest = self.rest.trim_start_matches(|it| it != '\n');
        }
    }
}

/// The grammar of words. These methods return the text without its quotes, and add its substitutions to `tokens`.
impl Scanner<'_> {
    fn word(&mut self, tokens: &mut Vec<Token>) -> String {
        self.skip_blanks();
        self.unquoted(WORD_ENDS, tokens)
    }

    /// Reads up to the first of `ends` that is not quoted.
    fn unquoted(&mut self, ends: &[char], tokens: &mut Vec<Token>) -> String {
        let mut text = String::new();
        while !self.rest.is_empty() && !self.rest.starts_with(ends) {
            if self.eat("'") {
                text += self.read_through('\'');
            } else if self.eat("$'") {
                text += &self.escaped_through('\'', &['\'', '\\']);
            } else if self.eat("\"") {
                text += &self.quoted(Some("\""), tokens);
            } else if self.eat("${") {
                text += "${";
                text += &self.unquoted(&['}'], tokens);
            } else {
                text += &self.substitution_or_character(&['`', '\\', '$'], tokens);
            }
        }
        text
    }

    /// Reads text in which single quotes and operators mean nothing, up to and including `closer`. That is the inside
    /// of double quotes, of a `${…}` within them, of `$((…))`, or of a here-document.
    fn quoted(&mut self, closer: Option<&str>, tokens: &mut Vec<Token>) -> String {
        let mut text = String::new();
        while !self.rest.is_empty() && !closer.is_some_and(|closer| self.eat(closer)) {
            if self.eat("${") {
                text += "${";
                text += &self.quoted(Some("}"), tokens);
            } else if closer == Some("}") && self.eat("\"") {
                text += &self.quoted(Some("\""), tokens);
            } else if closer == Some(")") && self.eat("(") {
                text += &self.quoted(Some(")"), tokens);
            } else {
                text += &self.substitution_or_character(&['`', '\\', '$', '"'], tokens);
            }
        }
        text
    }

    /// Within backticks, a backslash is removed before each of `escapable`.
    fn substitution_or_character(&mut self, escapable: &[char], tokens: &mut Vec<Token>) -> String {
        let start = self.rest;
        if self.eat("\\\n") {
            return String::new();
        } else if self.eat("\\") {
            return String::from_iter(self.next_character());
        }

        if self.eat("$(") {
            let is_arithmetic = self.rest.starts_with('(');
            if is_arithmetic {
                self.quoted(Some(")"), tokens);
            } else {
                tokens.push(Token::Subshell(self.commands(Some(")"))));
            }
        } else if self.eat("`") {
            let commands = self.escaped_through('`', escapable);
            tokens.push(Token::Subshell(tokenize(&commands)));
        } else {
            self.next_character();
        }
        self.read_since(start).to_owned()
    }

    /// Reads up to and including a `closer` that is not escaped. Removes the backslash before each of `escapable`.
    fn escaped_through(&mut self, closer: char, escapable: &[char]) -> String {
        let mut text = String::new();
        while let Some(character) = self.next_character().filter(|it| *it != closer) {
            if character == '\\' && self.rest.starts_with(escapable) {
                text.extend(self.next_character());
            } else {
                text.push(character);
            }
        }
        text
    }
}

/// Moving through the text.
impl<'a> Scanner<'a> {
    /// Skips `prefix`, and returns true, if the text goes on with it.
    fn eat(&mut self, prefix: &str) -> bool {
        let Some(rest) = self.rest.strip_prefix(prefix) else {
            return false;
        };
        self.rest = rest;
        true
    }

    fn eat_any(&mut self, prefixes: &[&str]) -> bool {
        prefixes.iter().any(|prefix| self.eat(prefix))
    }

    fn eat_word(&mut self, word: &str) -> bool {
        self.next_raw_word() == word && self.eat(word)
    }

    /// Returns the next word with its quotes, so that a quoted word never equals a reserved one. Does not skip it.
    fn next_raw_word(&self) -> &'a str {
        self.rest.split(WORD_ENDS).next().unwrap_or_default()
    }

    fn next_character(&mut self) -> Option<char> {
        let mut characters = self.rest.chars();
        let character = characters.next();
        self.rest = characters.as_str();
        character
    }

    /// Returns the text before the next `end`, and skips both.
    fn read_through(&mut self, end: char) -> &'a str {
        let (text, rest) = self.rest.split_once(end).unwrap_or((self.rest, ""));
        self.rest = rest;
        text
    }

    /// Returns what has been read since the rest was `start`.
    fn read_since(&self, start: &'a str) -> &'a str {
        &start[..start.len() - self.rest.len()]
    }
}

const WORD_ENDS: &[char] = &[' ', '\t', '\n', ';', '&', '|', '(', ')', '<', '>'];
