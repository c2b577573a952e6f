//! A progress line at the bottom of a terminal. The caller sets the text, and [`StatusLine::spin`]
//! redraws it with a spinner at each tick.

use std::cell::RefCell;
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

    /// Redraws the line forever.
    pub(crate) async fn spin(&self) -> ! {
        let mut frames = "⠁⠉⠙⠚⠒⠖⠦⠤⠴⠲⠓⠋".chars().cycle();
        loop {
            if !self.text.borrow().is_empty() && log::is_idle() {
                let line = format!("{} {}", frames.next().unwrap_or(' '), self.text.borrow());
                log::write(format!("{CLEAR}{}", truncate_to_width(&line)));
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

/// Returns as much of `line` as certainly fits the terminal. Any non-ASCII character may take two
/// columns.
fn truncate_to_width(line: &str) -> String {
    let columns = tcgetwinsize(io::stderr()).map_or_default(|size| size.ws_col);
    let mut left = i32::from(if columns == 0 { 80 } else { columns });
    let fits = |c: &char| {
        left -= if c.is_ascii() { 1 } else { 2 };
        left >= 0
    };
    line.chars().take_while(fits).collect()
}

const CLEAR: &str = "\r\u{1b}[2K";

const TICK: Duration = Duration::from_millis(120);
