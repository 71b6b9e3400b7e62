//! Logs to stderr as `[module] YYYY/MM/DD HH:MM:SS text`, in UTC.
//!
//! Scripts written for rqlite expect this format. `simplelog` cannot put the module before the
//! time, so it only writes lines that are formatted here.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use log::{Level, LevelFilter, Log, Metadata, Record};
use simplelog::{ConfigBuilder, WriteLogger};

use super::log_queue::LogQueue;
use crate::common::os;
use crate::common::util::utc;

/// How long a caller waits for a write to stderr. The consensus thread logs too, so this is well
/// below an election timeout.
const WRITE_TIME_MAX: Duration = Duration::from_millis(200);

/// How long a flush waits for a write, for the last lines of a process. This is longer than the
/// stall of an SD card.
const LAST_WRITE_TIME_MAX: Duration = Duration::from_secs(5);

/// The stack size of the thread that writes the lines, which makes no deep calls.
const STACK_BYTES: usize = 128 << 10;

/// Maps source modules to log prefixes. All others log as `quorlited`.
const MODULES: &[(&str, &str)] = &[
    ("api", "http"),
    ("http", "http"),
    ("archive", "store"),
    ("backup", "store"),
    ("engine", "store"),
    ("node", "store"),
    ("backends", "store"),
    ("storage", "store"),
    ("store", "store"),
    ("query", "query"),
    ("raft", "raft"),
    ("transport", "raft"),
];

/// The components that only group modules. The module inside decides the prefix.
const GROUPS: [&str; 4] = ["common", "integrations", "recovery", "replication"];

/// A function that returns the Unix time.
pub type Clock = fn() -> Duration;

/// Installs the logger. Later calls have no effect.
///
/// `raft` is the level for Raft messages. The rest use INFO, or DEBUG if `raft` is DEBUG.
pub fn start(raft: LevelFilter, clock: Clock) {
    let others = raft.max(LevelFilter::Info);
    let queue = Arc::new(LogQueue::default());
    let logger = LineLogger { raft, others, clock, queue: Arc::clone(&queue) };
    if log::set_boxed_logger(Box::new(logger)).is_ok() {
        os::spawn_with_stack("log", STACK_BYTES, move || write_lines(&queue, clock))
            .expect("a process can start its first thread");
        log::set_max_level(others);
    }
}

fn write_lines(queue: &LogQueue, clock: Clock) {
    let output = WriteLogger::new(LevelFilter::Trace, message_only_config(), io::stderr());
    let write = |text: &str| output.log(&Record::builder().args(format_args!("{text}")).build());
    loop {
        queue.write_next(|text, dropped| {
            write(text);
            if dropped > 0 {
                let text = format_args!("{dropped} log lines were dropped: stderr was blocked");
                let record =
                    Record::builder().target(module_path!()).level(Level::Warn).args(text).build();
                write(&line(&record, clock()));
            }
        });
    }
}

struct LineLogger {
    raft: LevelFilter,
    others: LevelFilter,
    clock: Clock,
    queue: Arc<LogQueue>,
}

/// A `simplelog` configuration that prints only the message.
fn message_only_config() -> simplelog::Config {
    ConfigBuilder::new()
        .set_max_level(LevelFilter::Off)
        .set_time_level(LevelFilter::Off)
        .set_thread_level(LevelFilter::Off)
        .set_target_level(LevelFilter::Off)
        .set_location_level(LevelFilter::Off)
        .build()
}

impl Log for LineLogger {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        let Some(module) = module(metadata.target()) else {
            // `rustls_platform_verifier` logs every rejected certificate, although our code already
            // reports the same error once.
            let repeats = metadata.target().starts_with("rustls_platform_verifier");
            return metadata.level() <= Level::Warn && !repeats;
        };
        metadata.level() <= if module == "raft" { self.raft } else { self.others }
    }

    fn log(&self, record: &Record<'_>) {
        if self.enabled(record.metadata()) {
            self.queue.push(line(record, (self.clock)()), WRITE_TIME_MAX);
        }
    }

    fn flush(&self) {
        self.queue.flush(LAST_WRITE_TIME_MAX);
    }
}

/// Formats a whole line, so that output from different threads never interleaves.
fn line(record: &Record<'_>, now: Duration) -> String {
    let now = i128::try_from(now.as_nanos()).ok().and_then(utc::civil).unwrap_or_default();
    let level = match record.level() {
        Level::Error => "[ERROR] ",
        Level::Warn => "[WARN] ",
        Level::Info => "",
        Level::Debug | Level::Trace => "[DEBUG] ",
    };
    format!(
        "[{}] {} {level}{}",
        module(record.target()).unwrap_or(record.target()),
        now.strftime("%Y/%m/%d %H:%M:%S"),
        record.args()
    )
}

/// Returns the log prefix for a target, or `None` if it is in another crate.
fn module(target: &str) -> Option<&'static str> {
    let mut parts = target.split("::");
    let first = parts.next().unwrap_or_default();
    let name = |source: &str| MODULES.iter().find(|(from, _)| *from == source).map(|(_, to)| *to);
    match first {
        "quorlite" | "quorlited" => {
            let module = parts.find(|part| !GROUPS.contains(part));
            Some(module.and_then(name).unwrap_or("quorlited"))
        }
        _ => name(first),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOON: fn() -> Duration = || Duration::from_secs(1_795_262_400);

    #[test]
    fn lines_have_the_shape_scripts_look_for() {
        let table = [
            ("quorlite::server", Level::Info, "[quorlited] 2026/11/21 12:00:00 text"),
            ("quorlite", Level::Info, "[quorlited] 2026/11/21 12:00:00 text"),
            ("quorlite::common::http::listener", Level::Info, "[http] 2026/11/21 12:00:00 text"),
            (
                "quorlite::engine::files::mark",
                Level::Warn,
                "[store] 2026/11/21 12:00:00 [WARN] text",
            ),
            ("raft", Level::Error, "[raft] 2026/11/21 12:00:00 [ERROR] text"),
        ];
        for (target, level, expected) in table {
            let record =
                Record::builder().target(target).level(level).args(format_args!("text")).build();
            assert_eq!(line(&record, NOON()), expected, "{target}");
        }
    }

    #[test]
    fn level_applies_to_raft_and_startup_lines_always_show() {
        let shows = |raft, target, level| {
            let queue = Arc::default();
            let lines =
                LineLogger { raft, others: LevelFilter::Info.max(raft), clock: NOON, queue };
            lines.enabled(&Metadata::builder().target(target).level(level).build())
        };
        assert!(shows(LevelFilter::Error, "quorlite::server", Level::Info), "start-up");
        assert!(
            !shows(LevelFilter::Warn, "quorlite::replication::raft", Level::Info),
            "raft above its level"
        );
        assert!(
            shows(LevelFilter::Info, "quorlite::replication::raft", Level::Info),
            "raft at its level"
        );
        assert!(!shows(LevelFilter::Info, "quorlite::engine", Level::Debug), "debug is asked for");
        assert!(shows(LevelFilter::Debug, "quorlite::engine", Level::Debug), "debug was asked for");
        assert!(!shows(LevelFilter::Debug, "rustls::conn", Level::Debug), "another crate");
        assert!(!shows(LevelFilter::Info, "rustls_platform_verifier::a", Level::Error), "repeats");
    }
}
