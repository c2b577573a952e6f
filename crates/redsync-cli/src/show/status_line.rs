//! The last line of a terminal, with a spinner and a text that changes.

use std::cell::RefCell;
use std::convert::Infallible;
use std::time::Duration;
use std::{env, io};

use rustix::termios::tcgetwinsize;
use tokio::time::sleep;

use crate::log;

/// Shows nothing until it has a text. Dropping it clears the line.
#[derive(Default)]
pub(crate) struct StatusLine {
    text: RefCell<String>,
}

impl StatusLine {
    pub(crate) fn set(&self, text: String) {
        if env::var_os("TERM").is_some_and(|terminal| terminal != "dumb") {
            self.text.replace(text);
        }
    }

    /// Draws the line again and again.
    pub(crate) async fn spin(&self) -> Infallible {
        let mut frames = "⠁⠉⠙⠚⠒⠖⠦⠤⠴⠲⠓⠋".chars().cycle();
        loop {
            if !self.text.borrow().is_empty() && log::is_idle() {
                let line = format!("{} {}", frames.next().unwrap_or(' '), self.text.borrow());
                log::write(format!("{CLEAR}{}", fitted(&line)));
            }
            sleep(TICK).await;
        }
    }
}

impl Drop for StatusLine {
    fn drop(&mut self) {
        if !self.text.borrow().is_empty() {
            log::write(CLEAR.to_owned());
        }
    }
}

/// As much of `line` as certainly fits the terminal. Any character beyond ASCII may take two
/// columns.
fn fitted(line: &str) -> String {
    let columns = tcgetwinsize(io::stderr()).map_or(0, |size| size.ws_col);
    let mut left = i32::from(if columns == 0 { 80 } else { columns });
    let fits = |c: &char| {
        left -= if c.is_ascii() { 1 } else { 2 };
        left >= 0
    };
    line.chars().take_while(fits).collect()
}

const CLEAR: &str = "\r\u{1b}[2K";

const TICK: Duration = Duration::from_millis(120);
