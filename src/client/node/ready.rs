//! `ready` checks or waits for a node's readiness.

use std::io::Write as _;
use std::thread::sleep;
use std::time::{Duration, Instant};

use super::fetch;
use crate::api::LEADS;
use crate::client::connection::{Body, Call, Effect, Patience};
use crate::client::failure::{Failure, Status};
use crate::client::session::Session;
use crate::client::values::read_duration;
use crate::duration;

/// The polling interval.
const POLL_EVERY: Duration = Duration::from_millis(100);

/// Timeout of one poll, regardless of `--wait`. A stuck node may be restarted meanwhile.
const TIME_MAX: Duration = Duration::from_secs(60);

/// The start of a successful `/readyz` response.
const NODE_OK: &[u8] = b"[+]node ok";

/// The failed check that a line with its reason may follow.
const NO_LEADER: &str = "leader does not exist";

/// Help text below the options.
const EXAMPLE: &str = "\
Exits with 0 when it is ready, with 4 when it is not, with 3 when it cannot be reached.

  quorlite ready --wait 1m && quorlite execute ...
  quorlite ready >/dev/null && quorlite ready --leader >/dev/null 2>&1 && nightly-job";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLE)]
pub(in crate::client) struct Ready {
    /// Wait up to this long for the node to become ready
    #[arg(long, value_name = "DURATION", value_parser = read_duration)]
    wait: Option<Duration>,
    /// Do not require a leader
    #[arg(long, conflicts_with = "sync")]
    noleader: bool,
    /// Also require that the node has caught up with the leader
    #[arg(long)]
    sync: bool,
    /// Also require that this very node is the leader; no other node is asked
    #[arg(long, conflicts_with = "noleader")]
    leader: bool,
}

impl Ready {
    pub(in crate::client) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        if self.leader {
            session.client.stay();
        }
        let began = Instant::now();
        let asked = loop {
            let left = self.wait.map(|wait| wait.saturating_sub(began.elapsed()));
            let asked = self.ask(session, left);
            let may_change = asked.as_ref().is_err_and(|failure| {
                matches!(failure.status, Status::NotReady | Status::Unreachable)
            });
            let has_time = left.is_some_and(|left| left > POLL_EVERY);
            if !may_change || !has_time {
                break asked;
            }
            sleep(POLL_EVERY);
        };
        match &asked {
            Ok(()) => writeln!(session.output, "ready")?,
            Err(failure) if failure.status == Status::NotReady => {
                writeln!(session.output, "not ready")?;
                session.output.flush()?;
            }
            Err(_) => {}
        }
        asked
    }

    /// Polls once. The error message names the failed check.
    fn ask(&self, session: &mut Session, left: Option<Duration>) -> Result<(), Failure> {
        // Give the last poll enough time for a response.
        let left = left.map_or(Duration::MAX, |left| left.max(POLL_EVERY));
        let time = left.min(session.client.settings().timeout).min(TIME_MAX);
        let mut target = "readyz?".to_owned();
        if self.noleader {
            target.push_str("noleader&");
        }
        if self.sync {
            target.push_str("sync&");
        }
        if self.leader {
            target.push_str("leader&");
        }
        // The server gives up before this client does, so that it can say why.
        target.push_str(&format!("timeout={}", duration::print(time.mul_f64(0.9))));
        let answer = session.client.send(Call {
            method: "GET",
            target: &target,
            headers: &[],
            body: Body::Empty,
            effect: Effect::None,
            patience: Patience::Within(time),
        })?;
        if answer.status != 503 {
            let report = answer.successful()?.bytes()?;
            // Anything that speaks HTTP may answer 200.
            if !report.trim_ascii_start().starts_with(NODE_OK) {
                return Err(Failure::not_of_this_api());
            }
            // An older server ignores the parameter, but its status tells.
            let is_settled = !self.leader || report.ends_with(LEADS.as_bytes());
            if is_settled
                || fetch(&mut session.client, "status")?["store"]["raft"]["state"] == "Leader"
            {
                return Ok(());
            }
            return Err(Failure::new(Status::NotReady, "this node is not the leader"));
        }
        let report = answer.bytes()?;
        let report = String::from_utf8_lossy(&report);
        let mut lines = report.trim_end().lines().rev().map(|line| line.trim_start_matches("[+]"));
        let last = lines.next().unwrap_or("the node is not ready");
        let why = match lines.next() {
            Some(NO_LEADER) => format!("{NO_LEADER}; {last}"),
            _ => last.to_owned(),
        };
        Err(Failure::new(Status::NotReady, why))
    }
}
