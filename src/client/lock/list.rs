//! The `locks` command, which lists the locks of `quorlite lock` that are held, or that are kept
//! after a run because of `--at-least`.

use std::io::Write as _;
use std::time::Duration;

use serde_json::{Value, json};

use super::row::{self, ListedLock};
use crate::client::failure::Failure;
use crate::client::node::write_aligned;
use crate::client::session::Session;
use crate::common::duration;

/// Help text below the options.
const DETAILS: &str = "\
A lock is either held, kept after a run (--at-least), or overdue. Overdue means that its holder has
not renewed it for a whole lease, by the leader's clock.

Example: quorlite locks --json";

#[derive(Debug, clap::Args)]
#[command(after_help = DETAILS)]
pub(in crate::client) struct LocksCommand {
    /// Print an array of JSON objects
    #[arg(long)]
    json: bool,
}

impl LocksCommand {
    pub(in crate::client) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        let locks = row::list(session)?;
        if self.json {
            let list: Value = locks.iter().map(ListedLock::to_json).collect();
            return Ok(writeln!(session.output, "{list:#}")?);
        }
        if locks.is_empty() {
            session.terminal.remark("no lock is held");
            return Ok(());
        }
        let head = ["name", "state", "host", "process", "fence", "lease", "renewed", "kept"];
        let mut rows = vec![head.map(str::to_owned).to_vec()];
        rows.extend(locks.iter().map(ListedLock::cells));
        write_aligned(&mut session.output, &rows)
    }
}

impl ListedLock {
    fn state(&self) -> &'static str {
        match self.holder {
            None => "kept",
            Some(_) if self.age > self.lease => "overdue",
            Some(_) => "held",
        }
    }

    fn to_json(&self) -> Value {
        let (host, process) = self.holder.as_deref().and_then(row::host_and_process).unzip();
        json!({
            "name": self.name,
            "state": self.state(),
            "host": host,
            "process": process.and_then(|id| id.parse::<u64>().ok()),
            "fence": self.fence,
            "lease_ms": self.lease,
            "renewed_ms_ago": self.age,
            "kept_ms": self.kept,
        })
    }

    fn cells(&self) -> Vec<String> {
        let holder = self.holder.as_deref().and_then(row::host_and_process);
        let (host, process) = holder.unwrap_or(("-", "-"));
        let time = |milliseconds: u64| duration::print(Duration::from_secs(milliseconds / 1000));
        let mut cells = [&self.name, self.state(), host, process].map(str::to_owned).to_vec();
        cells.extend([self.fence.to_string(), time(self.lease), time(self.age) + " ago"]);
        cells.push(if self.kept == 0 { "-".to_owned() } else { time(self.kept) });
        cells
    }
}
