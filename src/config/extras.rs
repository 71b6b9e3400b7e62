//! Settings that [`Config`](super::Config) lacks. It is released, and a new field would break the
//! programs that build one.

use std::ffi::OsString;
use std::time::Duration;

use super::Failure;
use super::arguments::Arguments;

/// The values of the newer flags.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Extras {
    /// The default of `PRAGMA recursive_triggers`.
    pub(crate) recursive_triggers: bool,
    /// Whether log entries keep the parameters of statements that changed the database.
    pub(crate) keeps_parameters: bool,
    /// The memory budget; `None` derives it from the machine.
    pub(crate) memory_bytes_max: Option<u64>,
    /// Whether `-http-max-conns` was given, and so does not follow from the budget.
    pub(crate) names_connections: bool,
    /// How much this node is preferred as the leader.
    pub(crate) priority: u32,
    /// The three `-tx-` flags. `None` means no limit.
    pub(crate) idle_max: Option<Duration>,
    pub(crate) blocking_idle_max: Option<Duration>,
    pub(crate) blocking_max: Option<Duration>,
}

impl Extras {
    /// Parses the arguments, excluding the program name.
    pub(crate) fn from_arguments(given: impl Iterator<Item = OsString>) -> Result<Self, Failure> {
        let Arguments { values, named, .. } = Arguments::read(given)?;
        Ok(Self {
            recursive_triggers: values.switch("recursive-triggers"),
            keeps_parameters: !values.switch("history-no-parameters"),
            memory_bytes_max: Some(values.count("memory-max")).filter(|bytes| *bytes > 0),
            names_connections: named.contains(&"http-max-conns"),
            priority: u32::try_from(values.whole("raft-priority")).unwrap_or(u32::MAX),
            idle_max: values.span("tx-idle-timeout").if_positive(),
            blocking_idle_max: values.span("tx-blocking-idle-timeout").if_positive(),
            blocking_max: values.span("tx-blocking-timeout").if_positive(),
        })
    }
}
