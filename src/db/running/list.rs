//! All running work of a node, and which of it holds up writes.

use std::collections::VecDeque;
use std::ops::Deref;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use super::current::{set_current, with_current};
use super::work::{KillOutcome, RunningWork, WorkClient, WorkId, WorkKind, WorkPhase};
use crate::db::sql::lexer::{Kind, Tokens};
use crate::os;
use crate::util::advice::{Advice, advice};
use crate::util::sort;

/// Consecutive requests use different parts of the list, so they do not wait for each other.
const PARTS: usize = 32;

/// Killed requests whose repeats are refused. A client repeats within a minute.
const KILLED_TAGS_MAX: usize = 64;

type ListPart = Arc<Mutex<Vec<Arc<RunningWork>>>>;

#[derive(Debug, Default)]
pub(crate) struct WorkList {
    name: OnceLock<u32>,
    last_number: AtomicU64,
    parts: [ListPart; PARTS],
    /// When the writer began to run its latest requests.
    writing_since: Mutex<Option<Instant>>,
    /// Each with its user.
    killed_tags: Mutex<VecDeque<(u64, Option<String>)>>,
}

/// Keeps work in the list.
pub(crate) struct ListedWork {
    work: Arc<RunningWork>,
    part: ListPart,
}

/// The work that other writes would have to wait for.
pub(crate) struct WriteBlocker {
    pub(crate) work: Arc<RunningWork>,
    pub(crate) time: Duration,
    pub(crate) waiting: usize,
}

impl WorkList {
    /// The first half of its ids.
    pub(crate) fn name(&self) -> u32 {
        *self.name.get_or_init(|| {
            let mut bytes = [0; 4];
            os::fill_random(&mut bytes);
            u32::from_le_bytes(bytes)
        })
    }

    /// Lists new work, which is this thread's from now on.
    pub(crate) fn begin(&self, kind: WorkKind, client: WorkClient) -> ListedWork {
        let number = self.last_number.fetch_add(1, Ordering::Relaxed) + 1;
        let work = Arc::new(RunningWork::new(WorkId { list: self.name(), number }, kind, client));
        let part = Arc::clone(&self.parts[usize::from(number.to_le_bytes()[0]) % PARTS]);
        os::lock(&part).push(Arc::clone(&work));
        set_current(Some(Arc::clone(&work)));
        ListedWork { work, part }
    }

    /// Like `begin`. The repeat of a killed request is killed from its start, because its client
    /// may not have got the error.
    pub(crate) fn begin_request(&self, kind: WorkKind, client: WorkClient) -> ListedWork {
        let work = self.begin(kind, client);
        if repeat_key(&work).is_some_and(|key| os::lock(&self.killed_tags).contains(&key)) {
            work.kill();
        }
        work
    }

    /// Kills work together with its repeats.
    pub(crate) fn kill(&self, work: &RunningWork) -> KillOutcome {
        let Some(key) = repeat_key(work) else { return work.kill() };
        let mut killed = os::lock(&self.killed_tags);
        // The newest first, or the writer could go on to a repeat.
        for repeat in self.all().iter().rev().take_while(|it| it.id.number > work.id.number) {
            if work.is_open() && repeat_key(repeat).as_ref() == Some(&key) {
                repeat.kill();
            }
        }
        let outcome = work.kill();
        if outcome == KillOutcome::Killed {
            killed.truncate(KILLED_TAGS_MAX - 1);
            killed.push_front(key);
        }
        outcome
    }

    /// The oldest comes first.
    pub(crate) fn all(&self) -> Vec<Arc<RunningWork>> {
        let mut all = Vec::new();
        for part in &self.parts {
            all.extend(os::lock(part).iter().filter(|work| !work.is_over()).cloned());
        }
        sort::by_key(&mut all, |work| work.id.number);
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
        let others = all.iter().filter(|it| it.id != work.id);
        let waiting = others.filter(|it| it.facts().phase == WorkPhase::Waiting).count();
        Some(WriteBlocker { work, time: os::since(since), waiting })
    }

    /// Adds what is in the way to the error of a write that has waited too long.
    pub(crate) fn with_blocker(&self, error: &str) -> String {
        self.blocker().map_or_else(|| error.to_owned(), |it| format!("{error}; {}", it.sentence()))
    }
}

/// A query is harmless to repeat, and a transaction stays lost by itself.
fn repeat_key(work: &RunningWork) -> Option<(u64, Option<String>)> {
    let facts = work.facts();
    if matches!(facts.kind, WorkKind::Query | WorkKind::Transaction) {
        return None;
    }
    Some((facts.client.tag?, facts.client.user.clone()))
}

impl WriteBlocker {
    /// Any user may read this, so it has no name and only the first word of the SQL.
    pub(crate) fn text(&self) -> String {
        let sql = self.work.sql();
        let verb = Tokens::of(&sql).next().filter(|token| token.kind == Kind::Word);
        let verb = verb.map(|it| format!(" ({})", it.text.to_uppercase())).unwrap_or_default();
        let (kind, seconds) = (self.work.facts().kind.name(), self.time.as_secs_f64());
        format!("the {kind} {}{verb} has held up other writes for {seconds:.1}s", self.work.id)
    }

    pub(crate) fn advice(&self) -> Advice {
        advice!("quorlite kill {}", self.work.id)
    }

    pub(crate) fn sentence(&self) -> String {
        format!("{}. To roll that back, run: {}", self.text(), self.advice())
    }
}

impl Deref for ListedWork {
    type Target = Arc<RunningWork>;

    fn deref(&self) -> &Self::Target {
        &self.work
    }
}

impl Drop for ListedWork {
    fn drop(&mut self) {
        drop(self.work.finish());
        // Its connection may serve another request next.
        self.work.facts().waker = None;
        os::lock(&self.part).retain(|work| !Arc::ptr_eq(work, &self.work));
        if with_current(|work| work.id) == Some(self.work.id) {
            set_current(None);
        }
    }
}
