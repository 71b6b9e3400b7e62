//! The output options that the SQL commands share, such as `--format`, and the printing of rows,
//! timings and statement errors.

use std::io::Write as _;

use crate::client::failure::Failure;
use crate::client::output::{LOSSLESS, Printer, RowFormat, RowStyle};
use crate::client::sender::results::{Rows, StatementError};
use crate::client::session::Session;
use crate::common::util::sql_cause::SqlCause;

#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = "Output")]
pub(super) struct PrintOptions {
    /// The output format
    #[arg(short, long, value_name = "FORMAT", default_value = "table")]
    format: RowFormat,
    /// Print column names, even with list and insert
    #[arg(long, conflicts_with = "no_headers")]
    headers: bool,
    /// Do not print column names
    #[arg(long)]
    no_headers: bool,
    /// The text to print for NULL; not for json, jsonl and insert
    #[arg(long, value_name = "TEXT")]
    null: Option<String>,
    /// With --format insert: the table to insert into
    #[arg(long, value_name = "NAME")]
    table: Option<String>,
    /// With --format csv: put ' before text that a spreadsheet would run as a formula, such as
    /// =HYPERLINK(...)
    #[arg(long)]
    no_formulas: bool,
    /// Print on standard error how long each statement took on the server
    #[arg(long)]
    timings: bool,
}

impl PrintOptions {
    /// Validates the options and returns the style.
    pub(super) fn style(&self, session: &Session) -> Result<RowStyle, Failure> {
        let is_insert = self.format == RowFormat::Insert;
        let has_names = matches!(self.format, RowFormat::Json | RowFormat::Jsonl | RowFormat::Line);
        let has_null =
            matches!(self.format, RowFormat::Json | RowFormat::Jsonl | RowFormat::Insert);
        let problem = match &self.table {
            None if is_insert => {
                Some("--format insert needs --table NAME, the table to insert into")
            }
            Some(_) if !is_insert => Some("--table is for --format insert"),
            _ if self.no_formulas && self.format != RowFormat::Csv => {
                Some("--no-formulas is for --format csv")
            }
            _ if self.no_headers && has_names => Some("--no-headers is not for this format"),
            _ if self.null.is_some() && has_null => Some("--null is not for this format"),
            _ => None,
        };
        if let Some(problem) = problem {
            return Err(Failure::usage(problem));
        }
        let headers = (self.headers || self.no_headers).then_some(self.headers);
        Ok(RowStyle {
            format: self.format,
            headers,
            null: self.null.clone(),
            table: self.table.clone().unwrap_or_default(),
            has_blob_arrays: false,
            has_no_formulas: self.no_formulas,
            is_rqlite: false,
            is_terminal: session.output.is_terminal(),
            has_colours: session.terminal.has_colours(),
        })
    }

    /// Adds the query parameters that the output needs.
    pub(super) fn add_to(&self, parameters: &mut Vec<String>) {
        if self.timings {
            parameters.push("timings".to_owned());
        }
        parameters.push(LOSSLESS.to_owned());
    }
}

/// Prints rows, and their timing if requested.
pub(super) fn print_rows(
    session: &mut Session,
    printer: &mut Printer,
    style: &RowStyle,
    rows: &Rows<'_>,
) -> Result<(), Failure> {
    printer.write(&mut session.output, style, rows)?;
    session.output.flush()?;
    report_loss_and_timing(session, printer, rows);
    Ok(())
}

/// Warns if the rows may differ from the stored values, and prints their timing if it was requested.
pub(super) fn report_loss_and_timing(session: &Session, printer: &mut Printer, rows: &Rows<'_>) {
    printer.report_loss(rows);
    print_seconds(session, rows.seconds);
}

/// Prints how long a statement took.
pub(super) fn print_seconds(session: &Session, seconds: Option<f64>) {
    if let Some(seconds) = seconds {
        session.terminal.remark(format_args!("Run Time: {seconds:.6} seconds"));
    }
}

/// Adds a hint to a known server error.
pub(super) fn hinted(error: &StatementError) -> String {
    match error.cause {
        Some(SqlCause::ReadOnly) => format!("{error}; for writes, use \"quorlite execute\""),
        _ => error.into(),
    }
}
