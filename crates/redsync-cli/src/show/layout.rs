//! Lays findings and warnings out for the stream that shows them. A terminal gets lines that fit its
//! width, and a label in colour. Anything else gets one plain line, for scripts and logs.

use std::env;
use std::io::{self, IsTerminal};
use std::os::fd::AsFd;

use anstream::stream::RawStream;
use anstream::{AutoStream, ColorChoice};
use anstyle::{AnsiColor, Style};
use redsync::redis::Severity;
use redsync_proto::words::clean;
use terminal_size::{Width, terminal_size_of};

use crate::text::wrapping::wrap;

/// What a stream can show.
#[derive(Clone, Copy)]
pub(crate) struct Layout {
    /// `None` if it is unknown.
    pub(crate) width: Option<usize>,
    has_colour: bool,
}

impl Layout {
    pub(crate) const PLAIN: Self = Self {
        width: None,
        has_colour: false,
    };

    pub(crate) fn of_stdout() -> Self {
        Self::of(&io::stdout())
    }

    pub(crate) fn of_stderr() -> Self {
        Self::of(&io::stderr())
    }

    fn of(stream: &(impl RawStream + IsTerminal + AsFd)) -> Self {
        // anstream would let other variables force colour on these.
        let is_plain =
            !IsTerminal::is_terminal(stream) || env::var_os("TERM").is_some_and(|it| it == "dumb");
        Self {
            width: terminal_size_of(stream).map(|(Width(width), _)| width.into()),
            has_colour: !is_plain && AutoStream::choice(stream) != ColorChoice::Never,
        }
    }

    /// Returns `LABEL: TEXT` after `indent` blanks, with the label in the colour of `severity`. Further
    /// lines begin below the text.
    pub(crate) fn labelled(
        self,
        indent: usize,
        label: &str,
        severity: Option<Severity>,
        text: &str,
    ) -> String {
        let style = match severity.filter(|_| self.has_colour) {
            None => Style::new(),
            Some(Severity::Note) => AnsiColor::Cyan.on_default().bold(),
            Some(Severity::Warning) => AnsiColor::Yellow.on_default().bold(),
            Some(Severity::Error) => AnsiColor::Red.on_default().bold(),
        };
        let start = indent + label.len() + ": ".len();
        let text = self.wrapped(text, start, start);
        format!("{:indent$}{style}{label}:{style:#} {text}", "")
    }

    /// Returns `text` after `indent` blanks. Further lines are indented a little more.
    pub(crate) fn paragraph(self, indent: usize, text: &str) -> String {
        format!("{:indent$}{}", "", self.wrapped(text, indent, indent + 2))
    }

    fn wrapped(self, text: &str, start: usize, indent: usize) -> String {
        // A path may have characters that would change the terminal.
        let text = clean(text, usize::MAX);
        match self.width {
            Some(width) => wrap(&text, start, indent, width),
            None => text,
        }
    }
}
