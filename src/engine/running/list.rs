//! The list of a node's running operations, such as queries, writes and backups.
//!
//! `quorlite ps` reads the list, and `quorlite kill` finds its target in it. The list also
//! identifies the operation that blocks other writes, so that error messages can point to it.
//!
//! A client may retry a request whose error it has not received, which would defeat a kill. The
//! list therefore remembers the tags (client-chosen request ids) of recently killed requests, and
//! kills their retries too.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use super::current::{set_current, with_current};
use super::work::{KillCause, KillOutcome, RunningWork, WorkClient, WorkId, WorkKind, WorkPhase};
use crate::common::os;
use crate::common::util::advice::{Advice, advice};
use crate::engine::sql::lexer::{Kind, Tokens};

/// The number of separately locked shards. Consecutive requests use different shards, so they do
/// not wait for each other.
const SHARDS: usize = 32;

/// How many killed requests are remembered in order to refuse their retries. A client retries
/// within a minute.
const KILLED_TAGS_MAX: usize = 64;

type ListShard = Arc<Mutex<Vec<Arc<RunningWork>>>>;

/// The tag and the user of a request.
type RepeatKey = (u64, Option<String>);

#[derive(Debug, Default)]
pub(crate) struct WorkList {
    name: OnceLock<u32>,
    last_number: AtomicU64,
    shards: [ListShard; SHARDS],
    /// When the writer thread began to run its latest requests.
    writing_since: Mutex<Option<Instant>>,
    /// The recently killed requests, newest first.
    killed_tags: Mutex<VecDeque<(RepeatKey, KillCause)>>,
}

/// A guard that keeps an operation in the list until it is dropped.
#[derive(derive_more::Deref)]
pub(crate) struct ListedWork {
    #[deref]
    work: Arc<RunningWork>,
    shard: ListShard,
}

/// The work that other writes would have to wait for.
pub(crate) struct WriteBlocker {
    pub(crate) work: Arc<RunningWork>,
    /// How long the work has blocked other writes.
    pub(crate) time: Duration,
    /// The number of other operations that are waiting for the writer thread.
    pub(crate) waiting: usize,
}

impl WorkList {
    /// A random number that identifies this list, and forms the first half of each `WorkId`.
    pub(crate) fn name(&self) -> u32 {
        *self.name.get_or_init(|| {
            let mut bytes = [0; 4];
            os::fill_random(&mut bytes);
            u32::from_le_bytes(bytes)
        })
    }

    /// Adds a new operation to the list, and makes it this thread's current work.
    pub(crate) fn begin(&self, kind: WorkKind, client: WorkClient) -> ListedWork {
        let number = self.last_number.fetch_add(1, Ordering::Relaxed) + 1;
        let work = Arc::new(RunningWork::new(WorkId { list: self.name(), number }, kind, client));
        let shard = Arc::clone(&self.shards[usize::from(number.to_le_bytes()[0]) % SHARDS]);
        os::lock(&shard).push(Arc::clone(&work));
        set_current(Some(Arc::clone(&work)));
        ListedWork { work, shard }
    }

    /// Like `begin`, but a retry of a killed request is killed immediately, because its client may
    /// not have received the error.
    pub(crate) fn begin_request(&self, kind: WorkKind, client: WorkClient) -> ListedWork {
        let work = self.begin(kind, client);
        let cause_of = |key: RepeatKey| {
            os::lock(&self.killed_tags).iter().find(|killed| killed.0 == key).map(|killed| killed.1)
        };
        if let Some(cause) = repeat_key(&work).and_then(cause_of) {
            work.kill(cause);
        }
        work
    }

    /// Kills an operation together with its retries.
    pub(crate) fn kill(&self, work: &RunningWork, cause: KillCause) -> KillOutcome {
        let Some(key) = repeat_key(work) else { return work.kill(cause) };
        let mut killed = os::lock(&self.killed_tags);
        // Kill the newest first, or the writer thread could proceed to a retry.
        for repeat in self.all().iter().rev().take_while(|other| other.id.number > work.id.number) {
            if work.is_open() && repeat_key(repeat).as_ref() == Some(&key) {
                repeat.kill(cause);
            }
        }
        let outcome = work.kill(cause);
        if outcome == KillOutcome::Killed {
            killed.truncate(KILLED_TAGS_MAX - 1);
            killed.push_front((key, cause));
        }
        outcome
    }

    /// All unfinished operations, oldest first.
    pub(crate) fn all(&self) -> Vec<Arc<RunningWork>> {
        let mut all = Vec::new();
        for shard in &self.shards {
            all.extend(os::lock(shard).iter().filter(|work| !work.is_over()).cloned());
        }
        all.sort_by_key(|work| work.id.number);
        all
    }

    pub(crate) fn note_writing(&self, since: Instant) {
        *os::lock(&self.writing_since) = Some(since);
    }

    pub(crate) fn blocker(&self) -> Option<WriteBlocker> {
        let all = self.all();
        let (work, since) = all.iter().find_map(|work| {
            let facts = work.facts();
            let writes = facts.phase == WorkPhase::Writing;
            let writing_since = if writes { *os::lock(&self.writing_since) } else { None };
            let holds_since = if work.is_open() { facts.holds_since } else { None };
            Some((Arc::clone(work), holds_since.or(writing_since)?))
        })?;
        let others = all.iter().filter(|other| other.id != work.id);
        let waiting = others.filter(|other| other.facts().phase == WorkPhase::Waiting).count();
        Some(WriteBlocker { work, time: os::since(since), waiting })
    }

    /// Appends a description of the blocking operation to the error of a write that has waited too
    /// long.
    pub(crate) fn with_blocker(&self, error: &str) -> String {
        self.blocker()
            .map_or_else(|| error.to_owned(), |blocker| format!("{error}; {}", blocker.sentence()))
    }
}

/// The key that identifies retries of this operation. Queries have none, because they are harmless
/// to repeat. Transactions have none, because a killed transaction stays lost anyway.
fn repeat_key(work: &RunningWork) -> Option<RepeatKey> {
    let facts = work.facts();
    if matches!(facts.kind, WorkKind::Query | WorkKind::Transaction) {
        return None;
    }
    Some((facts.client.tag?, facts.client.user.clone()))
}

impl WriteBlocker {
    /// Describes the blocker. Any user may read this, so it omits the user name and shows only the
    /// first word of the SQL.
    pub(crate) fn text(&self) -> String {
        let sql = self.work.sql();
        let verb = Tokens::of(&sql).next().filter(|token| token.kind == Kind::Word);
        let verb = verb.map_or_default(|word| format!(" ({})", word.text.to_uppercase()));
        let (kind, seconds) = (self.work.facts().kind.name(), self.time.as_secs_f64());
        format!("the {kind} {}{verb} has blocked other writes for {seconds:.1}s", self.work.id)
    }

    pub(crate) fn advice(&self) -> Advice {
        advice!("quorlite kill {}", self.work.id)
    }

    pub(crate) fn sentence(&self) -> String {
        format!("{}. To roll that back, run: {}", self.text(), self.advice())
    }
}

impl Drop for ListedWork {
    fn drop(&mut self) {
        drop(self.work.finish());
        // Its connection may serve another request next.
        self.work.facts().waker = None;
        os::lock(&self.shard).retain(|work| !Arc::ptr_eq(work, &self.work));
        if with_current(|work| work.id) == Some(self.work.id) {
            set_current(None);
        }
    }
}
