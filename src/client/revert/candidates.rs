//! If `revert last` is ambiguous, the node lists the writes that the user may mean. This module
//! adds, below each of them, the command that reverts it.
//!
//! The node cannot build those commands, because only the client knows its connection options.

use super::dialogue::command_for;
use crate::client::connection::ConnectionSettings;
use crate::recovery::revert::RevertReport;

pub(super) fn add_commands(report: &mut RevertReport, settings: &ConnectionSettings) {
    let Some(ambiguity) = &mut report.doubt else { return };
    let mut lines: Vec<_> = ambiguity.lines().map(str::to_owned).collect();
    for (line, target) in lines.iter_mut().skip(1).zip(&report.candidates) {
        line.extend(target.map(|target| {
            format!("\n    {}", settings.with_connection_options(command_for(target)))
        }));
    }
    *ambiguity = lines.join("\n");
}
