//! Decides when the log is uploaded to a target, and when the archive is verified.
//!
//! A leader goes through [`LEADER_ROUND`] four times a second, and uploads once in each interval. A
//! *verification* checks that the previous backup plus the log reproduces a new backup. It can take
//! hours, so one job starts it in the background, and a later one collects its result. A follower
//! polls the leader for its progress, because it must keep all unarchived entries in case it becomes
//! the leader.
//!
//! An error ends the round. The next one begins after the interval or [`RETRY_MAX`], whichever is
//! shorter, or at once if somebody asks.

use std::collections::VecDeque;
use std::time::Duration;

use super::sign_of_life::SignOfLife;
use super::timetable::ClockTimes;
use super::{Action, Core, Event, IDLE_PAUSE_MAX, RequestId};

/// The longest pause between two rounds, which notice changes of leadership and new backups.
const ROUND_EVERY: Duration = Duration::from_millis(250);

/// The same while the source is stopping.
const STOPPING_ROUND_EVERY: Duration = Duration::from_millis(50);

/// The longest pause after an error, however long the interval is.
const RETRY_MAX: Duration = Duration::from_secs(10);

/// The first and the longest pause after a verification that could not run. The pause grows, because
/// each attempt downloads a backup.
const VERIFY_RETRY_MIN: Duration = Duration::from_mins(10);
const VERIFY_RETRY_MAX: Duration = Duration::from_hours(7 * 24);

#[derive(Clone, Default)]
pub(crate) struct UploadFacts {
    /// Whether each change of these facts begins a round, except the end of a verification.
    pub(crate) is_notified: bool,
    /// Whether the source may write to the target.
    pub(crate) is_leading: bool,
    pub(crate) is_stopping: bool,
    pub(crate) is_open: bool,
    /// Whether the index at the target may have disappeared.
    pub(crate) needs_index_check: bool,
    /// Whether the list of the backups has been read.
    pub(crate) has_catalogue: bool,
    /// Whether retention may delete log files.
    pub(crate) expires: bool,
    /// Whether the source has entries that the archive lacks.
    pub(crate) is_behind: bool,
    /// Whether those must not wait for the interval.
    pub(crate) is_urgent: bool,
    /// Whether the source holds a loaded database until the archive has a backup of it. That costs
    /// disk space, so a follower then polls in every round.
    pub(crate) has_loaded: bool,
    pub(crate) verification: Verification,
}

#[derive(Clone, Default, PartialEq)]
pub(crate) enum Verification {
    #[default]
    NotNeeded,
    /// The backup with this name could be verified.
    Possible(String),
    Running,
    Finished,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum UploadRequest {
    /// Ends any pause. The reply comes at once.
    Hurry,
    /// Makes a sign of life due. The reply comes at once.
    HurrySignOfLife,
    /// Uploads all entries so far, and records the end of the log in the index.
    Flush,
    /// Like `Flush`, and fails unless a sign of life is stored too.
    FlushAndSign,
}

/// The error of the round that has served a request, if any.
pub(crate) type UploadAnswer = Result<(), String>;

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum UploadJob {
    /// Closes the archive if leadership has changed, and updates the status.
    Refresh,
    /// Clears the status of a leader. With `polls`, also asks the leader, and may end with `Behind`.
    Follow {
        polls: bool,
    },
    Open,
    CheckIndex,
    /// Saves the catalogue's changes and the last daily check in the index.
    UpdateIndex,
    /// Ends with `Verified`.
    CollectVerification,
    RemoveExpired,
    Send {
        saves_end: bool,
    },
    /// Ends with `Signed`, unless the archive cannot restore the present state. If `is_required`, it
    /// skips that test, and a failure is an error.
    SignOfLife {
        is_required: bool,
    },
    StartVerification,
    /// Publishes the result of a round, and repairs an index that has lost this leader's files.
    Conclude(UploadAnswer),
}

#[derive(Debug)]
pub(crate) enum UploadJobEnd {
    Done,
    Failed(String),
    /// The follower must poll again in the next round.
    Behind,
    Signed {
        is_stored: bool,
    },
    Verified(VerificationEnd),
}

#[derive(Debug)]
pub(crate) enum VerificationEnd {
    /// It has passed, found damage, or become pointless.
    Conclusive,
    /// This node has no key for the verification of the backup with this name.
    Locked(String),
    Inconclusive,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Duty {
    Refresh,
    ChooseRound,
    Follow,
    Open,
    CheckIndex,
    UpdateIndex,
    CollectVerification,
    RemoveExpired,
    Send,
    SignOfLife,
    StartVerification,
    Conclude,
    Reply,
}

/// The index is updated before the upload, because that can free space at a full target.
const LEADER_ROUND: [Duty; 10] = [
    Duty::Open,
    Duty::CheckIndex,
    Duty::UpdateIndex,
    Duty::CollectVerification,
    Duty::RemoveExpired,
    Duty::Send,
    Duty::SignOfLife,
    Duty::StartVerification,
    Duty::Conclude,
    Duty::Reply,
];

/// Requests that one round serves together.
#[derive(Default)]
struct Batch {
    ids: Vec<RequestId>,
    /// This stays set if the requests are withdrawn.
    flushes: bool,
    signs: bool,
    hurries: bool,
}

#[derive(Default)]
struct Round {
    serving: Batch,
    has_sent: bool,
    error: Option<String>,
}

/// All times are monotonic.
pub(crate) struct UploadCore {
    every: Duration,
    duties: VecDeque<Duty>,
    running: Option<Duty>,
    round: Round,
    waiting: Batch,
    /// Whether a request has come since the present round began.
    is_woken: bool,
    /// When a leader next uploads entries, or a follower next polls the leader.
    due: Duration,
    /// The end of the pause after an error.
    retry_at: Duration,
    sign_of_life: SignOfLife,
    /// No verification starts before this time.
    verify_at: Duration,
    /// The pause that follows if the next verification cannot run.
    verify_pause: Duration,
    /// A backup whose verification needs a key that this node does not have.
    locked: Option<String>,
}

impl Core for UploadCore {
    type Facts = UploadFacts;
    type Request = UploadRequest;
    type Answer = UploadAnswer;
    type Job = UploadJob;
    type Outcome = UploadJobEnd;

    fn step(
        &mut self,
        event: Event<Self>,
        facts: &UploadFacts,
        now: ClockTimes,
    ) -> Vec<Action<Self>> {
        let (mut actions, now) = (Vec::new(), now.monotonic);
        match event {
            Event::Timer => self.is_woken = true,
            Event::Request(id, request) => actions.extend(self.accept(id, request)),
            Event::Withdrawn(id) => self.waiting.ids.retain(|waiting| *waiting != id),
            Event::Finished(end) => self.finish(end, now),
        }
        while self.running.is_none() {
            match self.duties.pop_front() {
                Some(Duty::Reply) => {
                    let Round { serving, error, .. } = std::mem::take(&mut self.round);
                    let answer = error.map_or(Ok(()), Err);
                    actions.extend(
                        serving.ids.into_iter().map(|id| Action::Reply(id, answer.clone())),
                    );
                }
                Some(duty) => {
                    let job = self.decide(duty, facts, now);
                    self.running = job.is_some().then_some(duty);
                    actions.extend(job.map(Action::Run));
                }
                None if self.is_woken => self.begin_round(facts),
                None => {
                    actions.push(Action::Sleep(self.pause(facts, now)));
                    break;
                }
            }
        }
        actions
    }
}

impl UploadCore {
    /// `every` is the interval of the uploads, and `alive_every` that of the signs of life.
    pub(crate) fn new(every: Duration, alive_every: Option<Duration>, now: ClockTimes) -> Self {
        Self {
            every,
            duties: VecDeque::new(),
            running: None,
            round: Round::default(),
            waiting: Batch::default(),
            is_woken: false,
            due: Duration::ZERO,
            retry_at: Duration::ZERO,
            sign_of_life: SignOfLife::new(alive_every, now.monotonic),
            verify_at: Duration::ZERO,
            verify_pause: VERIFY_RETRY_MIN,
            locked: None,
        }
    }

    fn pause(&self, facts: &UploadFacts, now: Duration) -> Duration {
        let until = |time: Duration| time.checked_sub(now).filter(|wait| !wait.is_zero());
        let is_verifying =
            matches!(facts.verification, Verification::Running | Verification::Finished);
        if facts.is_notified && !facts.is_stopping && !is_verifying {
            let due = facts.is_behind.then_some(self.due);
            let times = [Some(self.retry_at), self.sign_of_life.next(), due].into_iter().flatten();
            return times.filter_map(until).fold(IDLE_PAUSE_MAX, Duration::min);
        }
        let pause = if facts.is_stopping { STOPPING_ROUND_EVERY } else { ROUND_EVERY };
        until(self.due).unwrap_or(self.every).min(pause)
    }

    /// Queues a request, or returns its reply if it needs none of a round.
    fn accept(&mut self, id: RequestId, request: UploadRequest) -> Option<Action<Self>> {
        self.is_woken = true;
        match request {
            UploadRequest::Hurry => self.waiting.hurries = true,
            UploadRequest::HurrySignOfLife => self.sign_of_life.hurry(),
            UploadRequest::Flush | UploadRequest::FlushAndSign => {
                self.waiting.ids.push(id);
                self.waiting.flushes = true;
                self.waiting.signs |= request == UploadRequest::FlushAndSign;
                return None;
            }
        }
        Some(Action::Reply(id, Ok(())))
    }

    fn begin_round(&mut self, facts: &UploadFacts) {
        self.is_woken = false;
        if std::mem::take(&mut self.waiting.hurries) {
            (self.due, self.retry_at) = (Duration::ZERO, Duration::ZERO);
        }
        // A stopping node keeps its archive open for the final upload, because the new leader may
        // be stopping too.
        if facts.is_leading || !facts.is_stopping {
            self.duties.extend([Duty::Refresh, Duty::ChooseRound]);
        }
    }

    /// Returns the job for a duty, if it needs one now.
    fn decide(&mut self, duty: Duty, facts: &UploadFacts, now: Duration) -> Option<UploadJob> {
        let round = &mut self.round;
        let may_update = facts.has_catalogue && round.error.is_none();
        match duty {
            Duty::Refresh => Some(UploadJob::Refresh),
            Duty::ChooseRound => {
                if !facts.is_leading {
                    self.duties.push_back(Duty::Follow);
                } else if self.waiting.flushes || now >= self.retry_at {
                    let hurries = self.waiting.hurries;
                    round.serving =
                        std::mem::replace(&mut self.waiting, Batch { hurries, ..Batch::default() });
                    self.duties.extend(LEADER_ROUND);
                }
                None
            }
            Duty::Follow => {
                let polls = facts.has_loaded || facts.is_behind && now >= self.due;
                if polls {
                    self.due = now + self.every.max(ROUND_EVERY);
                }
                Some(UploadJob::Follow { polls })
            }
            Duty::Open => (!facts.is_open).then(|| {
                self.due = Duration::ZERO;
                UploadJob::Open
            }),
            Duty::CheckIndex => facts.needs_index_check.then_some(UploadJob::CheckIndex),
            Duty::UpdateIndex => may_update.then_some(UploadJob::UpdateIndex),
            Duty::CollectVerification => (may_update
                && facts.verification == Verification::Finished)
                .then_some(UploadJob::CollectVerification),
            // A verification may need the files.
            Duty::RemoveExpired => {
                let is_verifying =
                    matches!(facts.verification, Verification::Running | Verification::Finished);
                (may_update && facts.expires && !is_verifying).then_some(UploadJob::RemoveExpired)
            }
            Duty::Send => {
                (round.serving.flushes || now >= self.due || facts.is_urgent).then(|| {
                    (self.due, round.has_sent) = (now + self.every, true);
                    UploadJob::Send { saves_end: round.serving.flushes || facts.is_stopping }
                })
            }
            Duty::SignOfLife => {
                let is_required = round.serving.signs && self.sign_of_life.is_enabled();
                let is_due = self.sign_of_life.is_due(now) && (round.has_sent || !facts.is_behind);
                (is_required || is_due).then_some(UploadJob::SignOfLife { is_required })
            }
            Duty::StartVerification => {
                let Verification::Possible(name) = &facts.verification else { return None };
                let is_due = now >= self.verify_at && self.locked.as_ref() != Some(name);
                (is_due && !facts.is_stopping && round.error.is_none())
                    .then_some(UploadJob::StartVerification)
            }
            Duty::Conclude => {
                if round.error.is_some() {
                    self.retry_at = now + self.every.min(RETRY_MAX);
                    self.due = self.retry_at;
                }
                Some(UploadJob::Conclude(round.error.clone().map_or(Ok(()), Err)))
            }
            Duty::Reply => None,
        }
    }

    fn finish(&mut self, end: UploadJobEnd, now: Duration) {
        let Some(duty) = self.running.take() else { return };
        match end {
            UploadJobEnd::Done => {}
            UploadJobEnd::Behind => self.due = Duration::ZERO,
            UploadJobEnd::Signed { is_stored } => self.sign_of_life.record_attempt(is_stored, now),
            UploadJobEnd::Verified(end) => {
                let pause = std::mem::replace(&mut self.verify_pause, VERIFY_RETRY_MIN);
                match end {
                    VerificationEnd::Conclusive => {}
                    VerificationEnd::Locked(name) => self.locked = Some(name),
                    VerificationEnd::Inconclusive => {
                        (self.verify_at, self.verify_pause) =
                            (now + pause, (pause * 4).min(VERIFY_RETRY_MAX));
                    }
                }
            }
            UploadJobEnd::Failed(message) => {
                self.round.error = Some(message);
                if duty == Duty::SignOfLife {
                    self.sign_of_life.record_attempt(false, now);
                }
                // The newest writes are uploaded even if the index cannot be brought up to date.
                if !matches!(duty, Duty::UpdateIndex | Duty::RemoveExpired) {
                    self.duties.retain(|duty| matches!(duty, Duty::Conclude | Duty::Reply));
                }
            }
        }
    }
}
