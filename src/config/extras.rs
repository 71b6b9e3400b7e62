//! Settings that [`Config`](super::Config) lacks. It is released, and a new field would break the
//! programs that build one.

use std::path::PathBuf;
use std::time::Duration;

use super::arguments::{Failure, FlagValues, fatal};

/// The values of the newer flags.
#[derive(Clone, Debug)]
pub(crate) struct ExtraConfig {
    pub(crate) socket: Option<SocketFlags>,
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

/// The three `-http-socket` flags.
#[derive(Clone, Debug)]
pub(crate) struct SocketFlags {
    pub(crate) path: PathBuf,
    pub(crate) mode: u32,
    pub(crate) user: Option<String>,
}

impl ExtraConfig {
    pub(crate) fn new(values: &FlagValues) -> Result<Self, Failure> {
        let (path, user) = (values.optional("http-socket"), values.optional("http-socket-user"));
        let mode = u32::from_str_radix(values.text("http-socket-mode"), 8).ok();
        let mode = mode.filter(|mode| *mode <= 0o777);
        let mode =
            mode.ok_or_else(|| fatal("-http-socket-mode takes three octal digits, as 660"))?;
        if path.is_none() && (user.is_some() || values.is_given("http-socket-mode")) {
            return Err(fatal("-http-socket-mode and -http-socket-user need -http-socket"));
        }
        Ok(Self {
            socket: path.map(|path| SocketFlags { path, mode, user }),
            recursive_triggers: values.switch("recursive-triggers"),
            keeps_parameters: !values.switch("history-no-parameters"),
            memory_bytes_max: values.limit("memory-max"),
            names_connections: values.is_given("http-max-conns"),
            priority: u32::try_from(values.whole("raft-priority")).unwrap_or(u32::MAX),
            idle_max: values.span("tx-idle-timeout").if_positive(),
            blocking_idle_max: values.span("tx-blocking-idle-timeout").if_positive(),
            blocking_max: values.span("tx-blocking-timeout").if_positive(),
        })
    }
}
