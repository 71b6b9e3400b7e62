//! The `/readyz` check on the age of automatic backups.
//!
//! Only the leader takes backups, so a follower asks it for the age of the last one. The follower
//! caches the response for a few seconds, because probes are frequent.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::api::Api;
use crate::backup;
use crate::duration;
use crate::os;

/// How long the leader's response is cached.
const ANSWER_AGE_MAX: Duration = Duration::from_secs(5);

/// Timeout for a request to another node.
const ASK_MAX: Duration = Duration::from_secs(1);

/// The age of the last verified backup, or the reason it is unknown. Of several targets, it is that
/// of the one with this label.
type Age = (Result<Duration, NoRecentBackup>, Option<String>);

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
    #[error("the file of -auto-backup has no target with the label {0}")]
    NoTarget(String),
    #[error("target {0}: {1}")]
    At(String, Box<Self>),
    #[error("there is no leader to ask")]
    NoLeader,
    #[error("cannot get the backup age from the leader: {0}")]
    Unanswered(String),
}

/// The leader's cached response, the time it arrived, and the label that was asked for.
#[derive(Default)]
pub(in crate::api) struct LastAnswer(Mutex<Option<(Instant, Option<String>, Age)>>);

impl Api {
    /// Checks that the last verified backup is at most `age_max` old, at the target with this
    /// label or at each one.
    pub(in crate::api) fn check_backup_age(
        &self,
        age_max: Duration,
        label: Option<&str>,
    ) -> Result<(), NoRecentBackup> {
        let (age, stalest) = self.backup_age(label);
        let why = match age {
            Ok(age) if age <= age_max => return Ok(()),
            Ok(age) => NoRecentBackup::TooOld { age, age_max },
            Err(why) => why,
        };
        Err(match stalest {
            Some(label) => NoRecentBackup::At(label, Box::new(why)),
            None => why,
        })
    }

    fn backup_age(&self, label: Option<&str>) -> Age {
        let question = json!({ "look": true, "label": label });
        if self.node.is_leader() {
            return age_in(&backup::report(self.settings.backups.as_ref(), &question), label);
        }
        let mut last = os::lock(&self.last_backup_answer.0);
        if let Some((since, asked, (age, stalest))) = &*last
            && since.elapsed() < ANSWER_AGE_MAX
            && asked.as_deref() == label
        {
            return (age.clone().map(|age| age + since.elapsed()), stalest.clone());
        }
        let age =
            self.ask_leader(&question).map_or_else(|why| (Err(why), None), |it| age_in(&it, label));
        *last = Some((Instant::now(), label.map(str::to_owned), age.clone()));
        age
    }

    fn ask_leader(&self, question: &Value) -> Result<Value, NoRecentBackup> {
        let cluster = self.node.cluster();
        let leader = cluster.leader().ok_or(NoRecentBackup::NoLeader)?;
        self.ask_node(&leader.raft_address, "backups", question).map_err(NoRecentBackup::Unanswered)
    }

    /// Sends `POST /node/<name>` to another node and returns its JSON response.
    pub fn ask_node(&self, address: &str, name: &str, question: &Value) -> Result<Value, String> {
        self.ask_within(address, name, question, ASK_MAX)
    }
}

/// Reads the leader's report.
fn age_in(report: &Value, label: Option<&str>) -> Age {
    let refusal = match (report["alarm"].as_str(), label) {
        (Some(alarm), _) => NoRecentBackup::Alarm(alarm.to_owned()),
        _ if report["configured"] != true => NoRecentBackup::NotConfigured,
        (_, Some(label)) if report["has_target"] != true => {
            NoRecentBackup::NoTarget(label.to_owned())
        }
        _ => {
            let age = report["verified_age_ms"].as_u64().map(Duration::from_millis);
            let stalest = report["stalest"].as_str().map(str::to_owned);
            return (age.ok_or(NoRecentBackup::NoneVerified), stalest);
        }
    };
    (Err(refusal), None)
}
