//! Puts a command below each write that `revert last` may mean.
//!
//! The node cannot do that, because only the client knows the options that lead to this cluster.

use super::dialogue::command_for;
use crate::client::connection::ConnectionSettings;
use crate::revert::RevertReport;

pub(super) fn add_commands(report: &mut RevertReport, settings: &ConnectionSettings) {
    let Some(doubt) = &mut report.doubt else { return };
    let mut lines: Vec<_> = doubt.lines().map(str::to_owned).collect();
    for (line, target) in lines.iter_mut().skip(1).zip(&report.candidates) {
        line.extend(target.map(|it| format!("\n    {}", settings.aim(command_for(it)))));
    }
    *doubt = lines.join("\n");
}
