//! Who has sent a write: the name of a user, and the mark of a client command.
//!
//! A mark identifies the caller and the command, for `revert last`. The client states its own mark,
//! so a mark must never grant a permission. It has three parts, as in `9f2c41d07a.1a04.c07.+400`:
//!
//! * The caller: a hash of `QUORLITE_CALLER` if that is set, and otherwise of the session, such as a
//!   terminal or one run of a cron job.
//! * Without that variable, the processes from the session down to the client. They tell a script's
//!   own commands from its background jobs, which scripts written for 0.6.0 rely on.
//! * Behind `+`, the id of the command. Release 0.6.0 reads it as one more process.
//!
//! In an entry, these follow the JSON of the request: `\x01@MARKS#BATON#RECEIPT#RECORD\0USER`. Each
//! part is optional, and older releases ignore the parts that they do not know.

use std::fmt;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use super::pages::{SUMMARY_MARK, with_user};
use super::record;

/// Holds a mark. A batch of the queue has one for each request, with commas between them.
pub(crate) const SENDER_HEADER: &str = "X-QUORLITE-SENDER";

/// Holds the marks of the jobs that run beside `revert last`, with commas between them.
pub(crate) const JOBS_HEADER: &str = "X-QUORLITE-JOBS";

/// Keeps that header within the 8 KiB that proxies allow.
pub(crate) const JOBS_MAX: usize = 32;

/// Enough for a hundred queued requests, and far below the limit of a request's head.
pub(crate) const MARKS_BYTES_MAX: usize = 2048;

/// Older releases take what follows for a summary that they cannot read, and ignore it.
const MARKS_START: [u8; 2] = [SUMMARY_MARK, b'@'];

/// Among 200,000 other sessions, one has the caller's hash in one of five million searches.
const SESSION_BYTES: usize = 5;

/// Processes that are nested more deeply count as their ancestor.
const PROCESSES_MAX: usize = 24;

/// Set in the hash of a caller that has a name. It lies above the bytes of a session's hash.
const NAMED_CALLER: u64 = 1 << (8 * SESSION_BYTES);

/// Release 0.6.0 takes these low bits of a command's id for a process id and a background flag.
const PROCESS_BITS: u32 = 9;

/// What the log keeps behind the JSON of a request.
#[derive(Clone, Debug, Default)]
pub(crate) struct WriteSender {
    /// Empty for the command `quorlite` without a user.
    pub(crate) name: Option<String>,
    pub(crate) marks: Option<String>,
}

impl WriteSender {
    pub(crate) fn append_to(&self, payload: &mut Vec<u8>) {
        self.append_with(None, payload);
    }

    /// `baton` is the nonce of a request that continues a transaction.
    pub(crate) fn append_with(&self, baton: Option<u64>, payload: &mut Vec<u8>) {
        if self.marks.is_some() || baton.is_some() {
            payload.extend(MARKS_START);
            payload.extend(self.marks.as_deref().unwrap_or_default().bytes());
            payload.extend(baton.map(recorded_baton).unwrap_or_default().bytes());
        }
        if let Some(name) = &self.name {
            payload.extend(with_user(&[], name.as_bytes()));
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct SenderMark {
    session: u64,
    processes: Vec<MarkedProcess>,
    /// Clients up to 0.6.0 send none.
    command: Option<MarkedCommand>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct MarkedCommand {
    /// Together with the rest of the mark, it is the same for all requests of one command.
    pub(crate) id: u64,
    /// Whether the command may have written before this request.
    pub(crate) continues: bool,
}

/// Equal for all requests of one command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct CommandId(u64);

#[derive(Clone, Copy, Debug)]
pub(crate) struct MarkedProcess {
    /// Clock ticks between its parent's start and its own.
    pub(crate) delay: u64,
    /// The low byte of its id, which orders the processes of one tick.
    pub(crate) id: u8,
    pub(crate) is_background: bool,
}

impl SenderMark {
    pub(crate) fn new(session_hash: &[u8], processes: impl Iterator<Item = MarkedProcess>) -> Self {
        let bytes = session_hash.iter().take(SESSION_BYTES);
        let session = bytes.fold(0, |sum, byte| (sum << 8) | u64::from(*byte));
        Self { session, processes: processes.take(PROCESSES_MAX).collect(), command: None }
    }

    /// The mark of a caller that has stated its name.
    pub(crate) fn named(name_hash: &[u8]) -> Self {
        let unnamed = Self::new(name_hash, std::iter::empty());
        Self { session: unnamed.session | NAMED_CALLER, ..unnamed }
    }

    pub(crate) fn is_named(&self) -> bool {
        self.session & NAMED_CALLER != 0
    }

    /// Whether no other process has the same mark.
    pub(crate) fn identifies_process(&self) -> bool {
        !self.is_named() && self.processes.len() < PROCESSES_MAX
    }

    pub(crate) fn with_command(self, command: MarkedCommand) -> Self {
        Self { command: Some(command), ..self }
    }

    pub(crate) fn command(&self) -> Option<CommandId> {
        let mut hasher = DefaultHasher::new();
        (self.session, self.command?.id).hash(&mut hasher);
        self.processes.iter().for_each(|process| (process.delay, process.id).hash(&mut hasher));
        Some(CommandId(hasher.finish()))
    }

    /// Whether its command may have written before this request.
    pub(crate) fn continues(&self) -> bool {
        self.command.is_some_and(|command| command.continues)
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (text, command) = match text.split_once(".+") {
            Some((caller, command)) => {
                let number = u64::from_str_radix(command, 16).ok()? >> PROCESS_BITS;
                (caller, Some(MarkedCommand { id: number >> 1, continues: number & 1 == 1 }))
            }
            None => (text, None),
        };
        let mut numbers = text.split('.').map(|it| u64::from_str_radix(it, 16).ok());
        let session = numbers.next()??;
        let processes = numbers.map(|number| {
            let (id, rest) = (number?.to_le_bytes()[0], number? >> 8);
            Some(MarkedProcess { delay: rest >> 1, id, is_background: rest & 1 == 1 })
        });
        Some(Self { session, processes: processes.collect::<Option<_>>()?, command })
    }

    /// Makes each of the `jobs` among its processes a background job.
    pub(crate) fn with_jobs(mut self, jobs: &[Self]) -> Self {
        for job in jobs {
            if let Some(shared @ 1..) = self.shared_with(job)
                && shared == job.processes.len()
            {
                self.processes[shared - 1].is_background = true;
            }
        }
        self
    }

    /// How many processes both descend from. `None` if their sessions differ.
    pub(crate) fn shared_with(&self, other: &Self) -> Option<usize> {
        let pairs = self.processes.iter().zip(&other.processes);
        let shared =
            pairs.take_while(|(own, other)| (own.delay, own.id) == (other.delay, other.id));
        (self.session == other.session).then(|| shared.count())
    }

    /// Whether the script that both share has started this one's command after the other's.
    pub(crate) fn began_after(&self, other: &Self) -> bool {
        let shared = self.shared_with(other);
        let commands = shared.and_then(|at| self.processes.get(at).zip(other.processes.get(at)));
        commands.is_some_and(|(own, other)| {
            (own.delay, own.id.wrapping_sub(other.id).cast_signed()) > (other.delay, 0)
        })
    }

    /// Whether this is a job of the session itself that began after the other's client. A job
    /// whose parent has ended looks so, whichever script has started it.
    pub(crate) fn is_job_since(&self, other: &Self) -> bool {
        let began = other.processes.iter().fold(0, |sum, it| it.delay.saturating_add(sum));
        self.shared_with(other) == Some(0)
            && self.processes.first().zip(other.processes.last()).is_some_and(|(job, client)| {
                job.is_background
                    && (job.delay, job.id.wrapping_sub(client.id).cast_signed()) > (began, 0)
            })
    }

    /// Whether both are of one session, and this one is in no background job without the other.
    pub(crate) fn is_foreground_for(&self, other: &Self) -> bool {
        self.shared_with(other)
            .is_some_and(|shared| !self.processes[shared..].iter().any(|it| it.is_background))
    }
}

impl fmt::Display for SenderMark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}", self.session)?;
        self.processes.iter().try_for_each(|it| {
            let number = (it.delay << 9) | (u64::from(it.is_background) << 8) | u64::from(it.id);
            write!(f, ".{number:x}")
        })?;
        self.command.map_or(Ok(()), |MarkedCommand { id, continues }| {
            write!(f, ".+{:x}", ((id << 1) | u64::from(continues)) << PROCESS_BITS)
        })
    }
}

/// What an entry holds if the request with this baton has made it.
pub(crate) fn recorded_baton(nonce: u64) -> String {
    format!("#{nonce:016x}")
}

/// Whether the value of a [`SENDER_HEADER`] may go into the log.
pub(crate) fn are_marks(text: &str) -> bool {
    (1..=MARKS_BYTES_MAX).contains(&text.len())
        && text.split(',').all(|it| it.is_empty() || SenderMark::parse(it).is_some())
}

/// Splits a recorded request into its JSON with its summary, its marks, and its user's name.
pub(crate) fn split_sender(payload: &[u8]) -> (&[u8], Option<&str>, Option<&[u8]>) {
    let (request, fields, name) = split_trailer(payload);
    let marks = fields.and_then(|fields| fields.split('#').next());
    (request, marks.filter(|marks| !marks.is_empty()), name)
}

/// The text of a recorded request's [`record::RequestRecord`], if it has one.
pub(crate) fn find_record(payload: &[u8]) -> Option<&str> {
    // A baton has only hex digits.
    split_trailer(payload).1?.split('#').skip(1).find(|field| field.starts_with(record::PREFIX))
}

/// Adds a record or a receipt to a recorded request, before the name of its user.
pub(crate) fn insert_record(payload: &mut Vec<u8>, record: &impl fmt::Display) {
    let (_, fields, name) = split_trailer(payload);
    let start: &[u8] = if fields.is_some() { &[] } else { &MARKS_START };
    let end = payload.len() - name.map_or(0, |name| name.len() + 1);
    payload.splice(end..end, [start, format!("#{record}").as_bytes()].concat());
}

/// Returns the JSON with its summary, the fields that `#` separates, and the user's name.
fn split_trailer(payload: &[u8]) -> (&[u8], Option<&str>, Option<&[u8]>) {
    let (request, name) = memchr::memchr(0, payload)
        .map_or((payload, None), |at| (&payload[..at], Some(&payload[at + 1..])));
    let start = memchr::memrchr(SUMMARY_MARK, request).unwrap_or(request.len());
    match request[start..].strip_prefix(&MARKS_START) {
        Some(text) => (&request[..start], Some(str::from_utf8(text).unwrap_or_default()), name),
        None => (request, None, name),
    }
}

#[cfg(test)]
mod tests {
    use super::record::RequestRecord;
    use super::*;

    #[test]
    fn the_sender_is_found_behind_any_request() {
        for request in [&b"[\"@\"]"[..], b"[\"cut\x01[0,[]]"] {
            for (name, marks) in
                [(None, Some("a.1,")), (Some("\u{1}@"), None), (Some(""), Some("a"))]
            {
                let mut payload = request.to_vec();
                WriteSender { name: name.map(From::from), marks: marks.map(From::from) }
                    .append_with(name.and(Some(7)), &mut payload);
                assert_eq!(find_record(&payload), None);
                insert_record(&mut payload, &RequestRecord::parse("v1q 0:u").unwrap());
                assert_eq!(find_record(&payload), Some("v1q 0:u"));
                assert_eq!(split_sender(&payload), (request, marks, name.map(str::as_bytes)));
            }
        }
        assert!(are_marks(",a.1,") && !are_marks("a\0ann") && !are_marks(&"a,".repeat(2000)));
    }

    #[test]
    fn all_requests_of_a_command_have_its_id() {
        let parse = |text| SenderMark::parse(text).unwrap();
        let [first, second] = ["a.301.+400", "a.301.+600"].map(parse);
        assert!(first.command() == second.command() && second.continues() && !first.continues());
        assert_eq!(second.to_string(), "a.301.+600");
        for other in ["a.301.+800", "a.302.+400", "b.301.+400", "a.301"] {
            assert_ne!(parse(other).command(), first.command(), "{other}");
        }
    }

    #[test]
    fn commands_are_ordered_by_their_tick_and_then_by_their_id() {
        let marks = ["a.2ff.e00", "a.301", "a.400"].map(|it| SenderMark::parse(it).unwrap());
        assert!(marks.is_sorted_by(|one, next| next.began_after(one) && !one.began_after(next)));
        assert_eq!(marks[1].to_string(), "a.301");
    }
}
