//! Bar charts of the JSON lines that the measurements write.

use std::collections::BTreeMap;
use std::error::Error;
use std::fs;
use std::path::{Path, PathBuf};

use clap::Args;
use plotters::prelude::*;
use serde_json::Value;

use crate::rounds::median;

/// What to plot.
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// Files that `--json` wrote; a bar is the median of all its lines
    #[arg(required = true)]
    files: Vec<PathBuf>,
    /// The directory for the SVG files
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
}

/// A kind of chart.
struct Chart {
    title: &'static str,
    measurement: &'static str,
    /// The column that gives the length of a bar.
    value: &'static str,
    /// There is a file for each combination of these columns.
    files: &'static [&'static str],
    /// There is a bar for each combination of these columns.
    bars: &'static [&'static str],
}

const PAIRS: &str = "Pairs of lock and unlock per second";
const CLIENT: &str = "The client's processor time for a pair, µs";
const GAP: &str = "From a release to the next holder's start, µs";
const GOODPUT: &str = "Served calls, % of the lock's capacity";

const CHARTS: [Chart; 9] = [
    Chart::new(
        PAIRS,
        "pairs",
        "pairs_per_second",
        &["tasks", "threads", "delay_ms"],
        &["nodes", "contestant"],
    ),
    Chart::new(
        PAIRS,
        "fenced",
        "pairs_per_second",
        &["tasks"],
        &["nodes", "contestant"],
    ),
    Chart::new(
        PAIRS,
        "peers",
        "pairs_per_second",
        &["nodes", "tasks"],
        &["contestant"],
    ),
    Chart::new(
        CLIENT,
        "peers",
        "cpu_us",
        &["nodes", "tasks"],
        &["contestant"],
    ),
    Chart::new(
        "99 % of all pairs take less, µs",
        "faulty",
        "p99_us",
        &["tasks"],
        &["nodes", "contestant"],
    ),
    Chart::new(
        CLIENT,
        "scale",
        "cpu_us",
        &[],
        &["names", "tasks", "contestant"],
    ),
    Chart::new(
        GAP,
        "contend",
        "gap_p50_us",
        &["nodes", "hold_ms", "delay_ms"],
        &["waiters", "contestant"],
    ),
    Chart::new(
        GOODPUT,
        "overload-curve",
        "goodput_percent",
        &["nodes", "clients"],
        &["load", "contestant"],
    ),
    Chart::new(
        "Time of the command, ms",
        "command",
        "median_ms",
        &[],
        &["contestant"],
    ),
];

/// Writes the charts for which the files have lines, and prints their paths.
pub(crate) fn plot(options: &Options) -> Result<(), Box<dyn Error>> {
    let mut lines = Vec::new();
    for file in &options.files {
        for line in fs::read_to_string(file)?.lines() {
            lines.push(serde_json::from_str::<Value>(line)?);
        }
    }
    fs::create_dir_all(&options.out)?;
    for chart in &CHARTS {
        for (columns, bars) in chart.bars_of(&lines) {
            let file = format!(
                "{}-{}{}.svg",
                chart.measurement,
                chart.value,
                columns.replace([' ', ','], "-")
            );
            let path = options.out.join(file.replace("--", "-"));
            draw(&path, &format!("{}{columns}", chart.title), &bars)?;
            println!("{}", path.display());
        }
    }
    Ok(())
}

impl Chart {
    const fn new(
        title: &'static str,
        measurement: &'static str,
        value: &'static str,
        files: &'static [&'static str],
        bars: &'static [&'static str],
    ) -> Self {
        Self {
            title,
            measurement,
            value,
            files,
            bars,
        }
    }

    /// The bars of each file, in the order of the lines. The key names the file's columns.
    fn bars_of(&self, lines: &[Value]) -> BTreeMap<String, Vec<(String, f64)>> {
        let mut files: BTreeMap<String, Vec<(String, Vec<f64>)>> = BTreeMap::new();
        for line in lines
            .iter()
            .filter(|line| line["measurement"] == self.measurement)
        {
            let Some(value) = line[self.value].as_f64() else {
                continue;
            };
            let file = words(line, self.files);
            let bar = words(line, self.bars);
            let bars = files.entry(file).or_default();
            match bars.iter_mut().find(|(name, _)| *name == bar) {
                Some((_, values)) => values.push(value),
                None => bars.push((bar, vec![value])),
            }
        }
        let medians = |(bar, values): (String, Vec<f64>)| (bar, median(values.into_iter()));
        files
            .into_iter()
            .map(|(file, bars)| (file, bars.into_iter().map(medians).collect()))
            .collect()
    }
}

/// The columns of a line, each after a comma. A number is followed by its column's name.
fn words(line: &Value, columns: &[&str]) -> String {
    let word = |column: &&str| match &line[*column] {
        Value::String(text) => format!(", {text}"),
        other if column.ends_with("_ms") => {
            format!(", {other} ms {}", column.trim_end_matches("_ms"))
        }
        other if other == 1 => format!(", 1 {}", column.trim_end_matches('s')),
        other => format!(", {other} {column}"),
    };
    columns.iter().map(word).collect()
}

/// The contestants that are redsync.
const OURS: [&str; 7] = [
    ", redsync",
    ", dropped guard",
    ", fenced",
    ", queue",
    ", polling",
    ", embedded store",
    ", one server",
];

fn draw(path: &Path, title: &str, bars: &[(String, f64)]) -> Result<(), Box<dyn Error>> {
    let height = 70 + 22 * u32::try_from(bars.len())?;
    let area = SVGBackend::new(path, (640, height)).into_drawing_area();
    let longest = bars.iter().map(|(_, value)| *value).fold(0.0, f64::max);
    // The range includes its end. A chart needs two rows.
    let rows = (0..bars.len().max(2) - 1).into_segmented();
    let mut chart = ChartBuilder::on(&area)
        .caption(title, ("sans-serif", 15))
        .margin(8)
        .x_label_area_size(24)
        .y_label_area_size(190)
        .build_cartesian_2d(0.0..longest * 1.05, rows)?;
    chart
        .configure_mesh()
        .disable_y_mesh()
        .max_light_lines(1)
        .x_labels(6)
        .x_label_formatter(&|value| value.to_string())
        .y_labels(bars.len())
        .y_label_formatter(&|row| match row {
            SegmentValue::CenterOf(row) => bars
                .iter()
                .rev()
                .nth(*row)
                .map_or("", |(bar, _)| bar.trim_start_matches(", "))
                .to_owned(),
            _ => String::new(),
        })
        .draw()?;
    // The axis runs upwards, so the last bar comes first.
    chart.draw_series(bars.iter().rev().enumerate().map(|(row, (name, value))| {
        let corners = [
            (0.0, SegmentValue::Exact(row)),
            (*value, SegmentValue::Exact(row + 1)),
        ];
        let is_ours = OURS.iter().any(|ours| name.ends_with(ours));
        let colour = if is_ours {
            BLUE.mix(0.6)
        } else {
            BLACK.mix(0.3)
        };
        let mut bar = Rectangle::new(corners, colour.filled());
        bar.set_margin(3, 3, 0, 0);
        bar
    }))?;
    area.present()?;
    Ok(())
}
