//! Tables for people, and JSON lines for `redsync-bench plot`.

use std::error::Error;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use serde_json::{Map, Value, json};

/// Where the figures go. The table is Markdown.
pub(crate) struct Report {
    json: Option<Box<dyn Write>>,
    has_table: bool,
    measurement: &'static str,
    /// The columns of the current table.
    columns: Vec<&'static str>,
}

impl Report {
    /// Appends JSON lines to the file `json`. With `-`, writes them to stdout in place of the
    /// table.
    pub(crate) fn new(json: Option<&Path>) -> io::Result<Self> {
        let has_table = json != Some(Path::new("-"));
        let json: Option<Box<dyn Write>> = match json {
            None => None,
            Some(_) if !has_table => Some(Box::new(io::stdout())),
            Some(file) => Some(Box::new(
                File::options().create(true).append(true).open(file)?,
            )),
        };
        Ok(Self {
            json,
            has_table,
            measurement: "",
            columns: Vec::new(),
        })
    }

    /// Begins a measurement.
    pub(crate) fn begin(&mut self, measurement: &'static str, heading: &str) -> io::Result<()> {
        self.measurement = measurement;
        self.columns.clear();
        if self.has_table {
            writeln!(io::stdout(), "\n{measurement}: {heading}")?;
        }
        Ok(())
    }

    /// Adds a row. The table begins anew if the columns differ from those of the last row.
    pub(crate) fn row(&mut self, cells: &[(&'static str, Value)]) -> Result<(), Box<dyn Error>> {
        if let Some(json) = &mut self.json {
            let mut line = Map::from_iter([("measurement".to_owned(), json!(self.measurement))]);
            line.extend(
                cells
                    .iter()
                    .map(|(column, value)| ((*column).to_owned(), value.clone())),
            );
            writeln!(json, "{}", Value::Object(line))?;
        }
        if self.has_table {
            let columns: Vec<_> = cells.iter().map(|(column, _)| *column).collect();
            let mut table = String::new();
            if columns != self.columns {
                let heads = cells
                    .iter()
                    .map(|(column, value)| cell(column, column, value));
                let rules = cells
                    .iter()
                    .map(|(column, value)| cell(column, &rule(column, value), value));
                table = format!(
                    "\n|{}\n|{}\n",
                    heads.collect::<String>(),
                    rules.collect::<String>()
                );
                self.columns = columns;
            }
            let row = cells
                .iter()
                .map(|(column, value)| cell(column, &text(value), value));
            writeln!(io::stdout(), "{table}|{}", row.collect::<String>())?;
        }
        Ok(())
    }
}

/// Reports the processor and the server, which bound all figures.
pub(crate) fn machine(report: &mut Report) -> Result<(), Box<dyn Error>> {
    let processors = fs::read_to_string("/proc/cpuinfo")?;
    let model = processors
        .lines()
        .find_map(|line| line.strip_prefix("model name")?.split(": ").nth(1));
    let server = redsync_testkit::RedisServer::start().info("server");
    let version = server
        .lines()
        .find_map(|line| line.strip_prefix("redis_version:"));
    report.begin("machine", "what bounds all figures")?;
    report.row(&[
        ("processor", json!(model.unwrap_or("unknown"))),
        ("cores", json!(std::thread::available_parallelism()?)),
        ("redis", json!(version.unwrap_or("unknown"))),
    ])
}

/// One cell of the table. Text is on the left, a number on the right.
fn cell(column: &str, text: &str, value: &Value) -> String {
    let width = width(column, value);
    if value.is_string() {
        format!(" {text:width$} |")
    } else {
        format!(" {text:>width$} |")
    }
}

/// The line below a column's name, which aligns the column in Markdown.
fn rule(column: &str, value: &Value) -> String {
    let line = "-".repeat(width(column, value) - 1);
    if value.is_string() {
        format!(":{line}")
    } else {
        format!("{line}:")
    }
}

/// The width of a column, which is enough for most rows.
fn width(column: &str, value: &Value) -> usize {
    column.len().max(if value.is_string() { 28 } else { 6 })
}

/// Shows a fraction with three digits, and a larger number as an integer.
fn text(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Number(number) if number.is_f64() => {
            let number = number.as_f64().unwrap_or_default();
            let decimals = match number.abs() {
                100.0.. => 0,
                10.0.. => 1,
                _ => 2,
            };
            format!("{number:.decimals$}")
        }
        Value::Null => "-".into(),
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_have_three_digits() {
        assert_eq!(
            [1234.5, 12.34, 0.987].map(|figure| text(&json!(figure))),
            ["1234", "12.3", "0.99"]
        );
        assert_eq!(
            [
                text(&json!(64)),
                text(&json!("redsync")),
                text(&Value::Null)
            ],
            ["64", "redsync", "-"]
        );
    }
}
