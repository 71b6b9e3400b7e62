//! The `/readyz` check on the age of automatic backups.
//!
//! Only the leader takes backups, so a follower asks it for the age of the last one. The follower
//! caches the response for a few seconds, because probes are frequent.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::api::Api;
use crate::backup::Board;
use crate::duration;
use crate::os;

/// How long the leader's response is cached.
const ANSWER_AGE_MAX: Duration = Duration::from_secs(5);

/// Timeout for a request to another node.
const ASK_MAX: Duration = Duration::from_secs(1);

/// The age of the last verified backup, or the reason it is unknown.
type Age = Result<Duration, NoRecentBackup>;

/// Why the check fails.
#[derive(Clone, Debug, thiserror::Error)]
pub(in crate::api) enum NoRecentBackup {
    #[error(
        "the last verified backup is {} old, {} is allowed",
        duration::print(Duration::from_secs(.age.as_secs())),
        duration::print(*.age_max)
    )]
    TooOld { age: Duration, age_max: Duration },
    /// The words of the leader's backup thread.
    #[error("{0}")]
    Alarm(String),
    #[error("the leader takes no automatic backups (-auto-backup)")]
    NotConfigured,
    #[error("there is no verified backup of known age")]
    NoneVerified,
    #[error("there is no leader to ask")]
    NoLeader,
    #[error("cannot get the backup age from the leader: {0}")]
    Unanswered(String),
}

/// The leader's cached response and the time it arrived.
#[derive(Default)]
pub(in crate::api) struct LastAnswer(Mutex<Option<(Instant, Age)>>);

impl Api {
    /// Checks that the last verified backup is at most `age_max` old.
    pub(in crate::api) fn check_backup_age(&self, age_max: Duration) -> Result<(), NoRecentBackup> {
        let age = self.backup_age()?;
        if age <= age_max { Ok(()) } else { Err(NoRecentBackup::TooOld { age, age_max }) }
    }

    fn backup_age(&self) -> Age {
        if self.node.is_leader() {
            let board = self.settings.backups.as_ref();
            board.inspect(|board| board.check_newest());
            if let Some(alarm) = board.and_then(Board::alarm) {
                return Err(NoRecentBackup::Alarm(alarm));
            }
            let age = board.map(Board::verified_age);
            return named(age.is_some(), age.flatten());
        }
        let mut last = os::lock(&self.last_backup_answer.0);
        if let Some((since, answer)) = &*last
            && since.elapsed() < ANSWER_AGE_MAX
        {
            return answer.clone().map(|age| age + since.elapsed());
        }
        let answer = self.ask_backup_age();
        *last = Some((Instant::now(), answer.clone()));
        answer
    }

    fn ask_backup_age(&self) -> Age {
        let cluster = self.node.cluster();
        let leader = cluster.leader().ok_or(NoRecentBackup::NoLeader)?;
        let answer = self.ask_node(&leader.raft_address, "backups", &json!({ "look": true }));
        let answer = answer.map_err(NoRecentBackup::Unanswered)?;
        if let Some(alarm) = answer["alarm"].as_str() {
            return Err(NoRecentBackup::Alarm(alarm.to_owned()));
        }
        let age = answer["verified_age_ms"].as_u64().map(Duration::from_millis);
        named(answer["configured"] == true, age)
    }

    /// Sends `POST /node/<name>` to another node and returns its JSON response.
    pub fn ask_node(&self, address: &str, name: &str, question: &Value) -> Result<Value, String> {
        self.ask_within(address, name, question, ASK_MAX)
    }
}

fn named(is_configured: bool, age: Option<Duration>) -> Age {
    if !is_configured {
        return Err(NoRecentBackup::NotConfigured);
    }
    age.ok_or(NoRecentBackup::NoneVerified)
}
