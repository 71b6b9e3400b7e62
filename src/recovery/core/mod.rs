//! Decides when the work at a backup target happens, and what follows from its findings, as pure
//! state machines and functions.
//!
//! Like the Raft core, nothing here reads a clock, touches a file or knows a thread. A [`Core`]
//! receives an [`Event`] together with the present facts and time, and returns [`Action`]s.
//! `recovery::driver` performs them, and a test can drive a core through years in milliseconds.
//!
//! A target has one core for its full backups and, if it has an archive, another one for the log, so
//! that a full backup never delays the log. Each runs one job at a time, in *rounds*: a round goes
//! through a fixed list of *duties*, and runs a job for each that is due. Requests wait in the core
//! until a round has ended, and their replies are actions too.
//!
//! | file | purpose |
//! |---|---|
//! | `state` | all that is known about a target, from which its status and findings follow |
//! | `backups` | when to take, check and expire full backups; the retry of a failed one |
//! | `backup_jobs` | the facts, requests, jobs and outcomes of that core |
//! | `uploads` | when to upload and verify the log; the retry of a failed upload |
//! | `timetable` | the intervals and cron schedules of full backups |
//! | `policy` | which backups a retention keeps |
//! | `removal` | which backups are deleted or forgotten, given the files at the target |
//! | `losses` | which files and pins are lost, given what a check has read |
//! | `safeguards` | which changes of the retention are safe |
//! | `probes` | how often health probes may cause requests to a target |
//! | `sign_of_life` | when an idle source shows the target that it still runs |

pub(crate) mod backup_jobs;
pub(crate) mod backups;
pub(crate) mod losses;
pub(crate) mod policy;
mod probes;
pub(crate) mod removal;
pub(crate) mod safeguards;
mod sign_of_life;
pub(crate) mod state;
#[cfg(test)]
mod tests;
pub(crate) mod timetable;
pub(crate) mod uploads;

use std::time::Duration;

use timetable::ClockTimes;

/// The longest pause of a core that is told of each change of its facts. Its rounds then only notice
/// that the wall clock has moved on.
const IDLE_PAUSE_MAX: Duration = Duration::from_mins(5);

/// Connects a request with its reply.
pub(crate) type RequestId = u64;

pub(crate) trait Core {
    /// What the core must know about its source and its target for a decision.
    type Facts;
    type Request;
    type Answer;
    type Job;
    type Outcome;

    /// Handles an event. Unless a job is still running, the last action is a `Run` or a `Sleep`.
    fn step(
        &mut self,
        event: Event<Self>,
        facts: &Self::Facts,
        now: ClockTimes,
    ) -> Vec<Action<Self>>;
}

pub(crate) enum Event<C: Core + ?Sized> {
    /// The last `Sleep` has ended.
    Timer,
    Request(RequestId, C::Request),
    /// Nobody waits for the reply to this request any more.
    Withdrawn(RequestId),
    /// The job of the last `Run` has ended.
    Finished(C::Outcome),
}

pub(crate) enum Action<C: Core + ?Sized> {
    Run(C::Job),
    Reply(RequestId, C::Answer),
    Sleep(Duration),
}
