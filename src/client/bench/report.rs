//! Prints benchmark results as tables or JSON.

use std::io::{self, Write};

use serde_json::{Value, json};

use super::sample::ErrorCounts;
use super::workload::LOAD;
use super::{rounds, transfers};
use crate::client::failure::{Failure, Status};

/// One result of the benchmark, printed as one line of a table.
pub(super) enum ReportLine {
    /// One workload at one client count.
    Requests {
        workload: &'static str,
        clients: usize,
        rows_per_request: u64,
        /// Whether the server enforces foreign keys, if the workload has any.
        foreign_keys: Option<bool>,
        figures: rounds::RequestStats,
    },
    /// A backup or load workload.
    Transfers { workload: &'static str, figures: transfers::TransferStats },
}

impl ReportLine {
    fn errors(&self) -> &ErrorCounts {
        match self {
            ReportLine::Requests { figures, .. } => &figures.total.errors,
            ReportLine::Transfers { figures, .. } => &figures.errors,
        }
    }

    fn name(&self) -> String {
        match self {
            ReportLine::Requests { workload, clients, .. } => {
                format!("{workload}, {clients} clients")
            }
            ReportLine::Transfers { workload, .. } => (*workload).to_owned(),
        }
    }

    /// Returns the exit status if no request succeeded, and otherwise `None`.
    pub(super) fn failed(&self) -> Option<Status> {
        let (is_failed, is_load) = match self {
            ReportLine::Requests { figures, .. } => (figures.total.latencies.count() == 0, false),
            ReportLine::Transfers { workload, figures } => (figures.bytes == 0, *workload == LOAD),
        };
        let errors = self.errors();
        is_failed.then_some(match errors.broken {
            0 => Status::Refused,
            // A load with a broken connection may still have replaced the data.
            _ if is_load => Status::Unknown,
            broken if broken == errors.count() => Status::Unreachable,
            _ => Status::Refused,
        })
    }
}

/// Writes a table of requests, one of transfers, and an example of each line's errors.
pub(super) fn write_tables(output: &mut dyn Write, lines: &[ReportLine]) -> Result<(), Failure> {
    let (mut requests, mut transfer_rows) = (Vec::new(), Vec::new());
    for line in lines {
        match line {
            ReportLine::Requests { workload, clients, figures, .. } => requests.push(vec![
                (*workload).to_owned(),
                clients.to_string(),
                format!("{:.0}", figures.per_second),
                format!("{:.0}", figures.p50),
                format!("{:.0}", figures.p99),
                figures.total.errors.count().to_string(),
            ]),
            ReportLine::Transfers { workload, figures } => transfer_rows.push(vec![
                (*workload).to_owned(),
                format!("{:.1}", figures.bytes as f64 / 1e6),
                format!("{:.1}", figures.wait_milliseconds),
                format!("{:.3}", figures.seconds),
                format!("{:.0}", figures.megabytes_per_second),
                figures.errors.count().to_string(),
            ]),
        }
    }
    if !requests.is_empty() {
        let headings = ["workload", "clients", "requests/s", "p50 us", "p99 us", "errors"];
        write_columns(output, &headings, &requests)?;
    }
    if !transfer_rows.is_empty() {
        if !requests.is_empty() {
            writeln!(output)?;
        }
        let headings = ["workload", "MB", "wait ms", "seconds", "MB/s", "errors"];
        write_columns(output, &headings, &transfer_rows)?;
    }
    for line in lines {
        if let Some(first) = &line.errors().first {
            writeln!(output, "{}: first error: {first}", line.name())?;
        }
    }
    if lines
        .iter()
        .any(|line| matches!(line, ReportLine::Requests { foreign_keys: Some(false), .. }))
    {
        writeln!(output, "shop: the server does not enforce foreign keys; start it with -fk")?;
    }
    Ok(())
}

pub(super) fn to_json(line: &ReportLine) -> Value {
    let errors = line.errors();
    let mut fields = match line {
        ReportLine::Requests { workload, clients, rows_per_request, figures, .. } => json!({
            "workload": workload,
            "clients": clients,
            "rows_per_request": rows_per_request,
            "requests_per_second": round_to_tenth(figures.per_second),
            "rounds": figures.rounds.iter().copied().map(round_to_tenth).collect::<Vec<_>>(),
            "p50_us": round_to_tenth(figures.p50),
            "p99_us": round_to_tenth(figures.p99),
            "errors": errors,
        }),
        ReportLine::Transfers { workload, figures } => json!({
            "workload": workload,
            "bytes": figures.bytes,
            "wait_ms": round_to_tenth(figures.wait_milliseconds),
            "seconds": figures.seconds,
            "mb_per_second": round_to_tenth(figures.megabytes_per_second),
            "errors": errors,
        }),
    };
    if let ReportLine::Requests { foreign_keys: Some(is_enforced), .. } = line {
        fields["foreign_keys"] = json!(is_enforced);
    }
    fields
}

/// Rounds to one decimal, because further digits are noise.
fn round_to_tenth(value: f64) -> f64 {
    (value * 10.0).round() / 10.0
}

/// Writes rows under their headings, with two spaces between columns. The first column is
/// left-aligned, and the others, which hold numbers, are right-aligned. Every row must have as many
/// cells as `headings`.
fn write_columns(
    output: &mut dyn Write,
    headings: &[&str],
    rows: &[Vec<String>],
) -> io::Result<()> {
    let width = |column: usize| {
        let cells = rows.iter().map(|row| row[column].chars().count());
        cells.chain([headings[column].len()]).max().unwrap_or(0)
    };
    let widths: Vec<usize> = (0..headings.len()).map(width).collect();
    let headings = headings.iter().map(|&heading| heading.to_owned()).collect();
    for row in [&headings].into_iter().chain(rows) {
        write!(output, "{:<1$}", row[0], widths[0])?;
        for (cell, width) in row.iter().zip(&widths).skip(1) {
            write!(output, "  {cell:>width$}")?;
        }
        writeln!(output)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::sample::RoundSample;
    use super::*;

    #[test]
    fn tables_show_figures_and_an_example_of_the_errors() {
        let errors = ErrorCounts {
            status: 2,
            first: Some("503 leader not found".to_owned()),
            ..ErrorCounts::default()
        };
        let total = RoundSample { errors, ..RoundSample::default() };
        let figures = rounds::RequestStats {
            per_second: 12_345.6,
            rounds: vec![],
            p50: 7.4,
            p99: 70.6,
            total,
        };
        let lines = [
            ReportLine::Requests {
                workload: "insert",
                clients: 16,
                rows_per_request: 1,
                foreign_keys: None,
                figures,
            },
            ReportLine::Transfers {
                workload: "load",
                figures: transfers::TransferStats::default(),
            },
        ];
        let mut text = Vec::new();
        write_tables(&mut text, &lines).unwrap();
        let expected = "\
workload  clients  requests/s  p50 us  p99 us  errors
insert         16       12346       7      71       2

workload   MB  wait ms  seconds  MB/s  errors
load      0.0      0.0    0.000     0       0
insert, 16 clients: first error: 503 leader not found
";
        assert_eq!(String::from_utf8(text).unwrap(), expected);
        assert!(lines.iter().all(|line| line.failed().is_some()), "nothing succeeded");
    }

    #[test]
    fn columns_are_as_wide_as_their_widest_cell() {
        let rows = [["a".to_owned(), "1".to_owned()], ["bcd".to_owned(), "2345".to_owned()]];
        let mut text = Vec::new();
        write_columns(&mut text, &["x", "n"], &rows.map(Vec::from)).unwrap();
        assert_eq!(String::from_utf8(text).unwrap(), "x       n\na       1\nbcd  2345\n");
    }
}
