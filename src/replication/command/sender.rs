//! Records who sent a write: the user's name, and the *caller id* of the client command.
//!
//! `revert last` must find the last write of whoever invokes it, even if several terminals and
//! scripts share a user. The client therefore sends a caller id in an HTTP header, and the leader
//! stores it in the log entry. Because the client chooses its own id, a caller id must never grant
//! a permission. It has three parts, as in `9f2c41d07a.1a04.c07.+400`:
//!
//! * The caller: a hash of `QUORLITE_CALLER` if that variable is set, and otherwise of the Unix
//!   session, such as a terminal or one run of a cron job.
//! * Without that variable, the chain of processes from the session down to the client. The chain
//!   distinguishes a script's own commands from its background jobs, which scripts written for
//!   0.6.0 rely on.
//! * After `+`, the id of the command. Release 0.6.0 parses it as one more process.
//!
//! In an entry, the request's JSON is followed by the trailer
//! `\x01@CALLER_IDS#BATON#RECEIPT#RECORD\0USER`. The baton identifies a request that continues a
//! transaction, the receipt serves a client whose response may get lost, and the record holds the
//! statements' outcomes (see `command::record`). Each part is optional, and older releases ignore
//! the parts that they do not know.

use std::fmt;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use super::pages::{SUMMARY_SEPARATOR, with_user};
use super::record;

/// Carries a caller id. A batch of the write queue has one id per request, separated by commas.
pub(crate) const SENDER_HEADER: &str = "X-QUORLITE-SENDER";

/// Carries the comma-separated caller ids of the jobs that run concurrently with `revert last`.
pub(crate) const JOBS_HEADER: &str = "X-QUORLITE-JOBS";

/// Keeps `JOBS_HEADER` within the 8 KiB that proxies allow.
pub(crate) const JOBS_MAX: usize = 32;

/// Enough for a hundred queued requests, and far below the size limit of a request's headers.
pub(crate) const CALLER_IDS_BYTES_MAX: usize = 2048;

/// Older releases mistake what follows these bytes for an unreadable summary, and ignore it.
const TRAILER_START: [u8; 2] = [SUMMARY_SEPARATOR, b'@'];

/// Length of the caller's hash. With 200,000 other sessions in the log, about one search in five
/// million meets a collision.
const SESSION_BYTES: usize = 5;

/// More deeply nested processes get the caller id of their ancestor at this depth.
const PROCESSES_MAX: usize = 24;

/// The bit that is set in a hash of `QUORLITE_CALLER`. It lies above the bytes of a session's hash.
const NAMED_CALLER: u64 = 1 << (8 * SESSION_BYTES);

/// Release 0.6.0 interprets this many low bits of a command's id as a process id and a background
/// flag.
const PROCESS_BITS: u32 = 9;

/// The sender of a write, as the log stores it after the request's JSON.
#[derive(Clone, Debug, Default)]
pub(crate) struct WriteSender {
    /// The user's name. Empty if the `quorlite` client sent the write without a user.
    pub(crate) name: Option<String>,
    /// The comma-separated caller ids, as received in `SENDER_HEADER`.
    pub(crate) caller_ids: Option<String>,
}

impl WriteSender {
    pub(crate) fn append_to(&self, payload: &mut Vec<u8>) {
        self.append_with(None, payload);
    }

    /// Appends the trailer to `payload`. `baton` is the nonce of a request that continues a
    /// transaction.
    pub(crate) fn append_with(&self, baton: Option<u64>, payload: &mut Vec<u8>) {
        if self.caller_ids.is_some() || baton.is_some() {
            payload.extend(TRAILER_START);
            payload.extend(self.caller_ids.as_deref().unwrap_or_default().bytes());
            payload.extend(baton.map(recorded_baton).unwrap_or_default().bytes());
        }
        if let Some(name) = &self.name {
            payload.extend(with_user(&[], name.as_bytes()));
        }
    }
}

/// A parsed caller id. The module comment describes its parts.
#[derive(Clone, Debug)]
pub(crate) struct CallerId {
    /// The hash of the Unix session, or of `QUORLITE_CALLER` with the bit `NAMED_CALLER` set.
    session: u64,
    processes: Vec<CallerProcess>,
    /// Clients up to 0.6.0 send none.
    command: Option<CallerCommand>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct CallerCommand {
    /// Identifies the command together with the rest of the caller id. All requests of one command
    /// have the same value.
    pub(crate) id: u64,
    /// Whether the command may have written before this request.
    pub(crate) continues: bool,
}

/// Equal for all requests of one command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct CommandId(u64);

/// One process in the chain from the session down to the client.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CallerProcess {
    /// Clock ticks between its parent's start and its own.
    pub(crate) delay: u64,
    /// The low byte of the process id, which orders processes that started in the same tick.
    pub(crate) id: u8,
    pub(crate) is_background: bool,
}

impl CallerId {
    pub(crate) fn new(session_hash: &[u8], processes: impl Iterator<Item = CallerProcess>) -> Self {
        let bytes = session_hash.iter().take(SESSION_BYTES);
        let session = bytes.fold(0, |sum, byte| (sum << 8) | u64::from(*byte));
        Self { session, processes: processes.take(PROCESSES_MAX).collect(), command: None }
    }

    /// Returns the id of a caller that has named itself with `QUORLITE_CALLER`.
    pub(crate) fn named(name_hash: &[u8]) -> Self {
        let unnamed = Self::new(name_hash, std::iter::empty());
        Self { session: unnamed.session | NAMED_CALLER, ..unnamed }
    }

    pub(crate) fn is_named(&self) -> bool {
        self.session & NAMED_CALLER != 0
    }

    /// Whether no other process has the same caller id.
    pub(crate) fn identifies_process(&self) -> bool {
        !self.is_named() && self.processes.len() < PROCESSES_MAX
    }

    pub(crate) fn with_command(self, command: CallerCommand) -> Self {
        Self { command: Some(command), ..self }
    }

    pub(crate) fn command(&self) -> Option<CommandId> {
        let mut hasher = DefaultHasher::new();
        (self.session, self.command?.id).hash(&mut hasher);
        self.processes.iter().for_each(|process| (process.delay, process.id).hash(&mut hasher));
        Some(CommandId(hasher.finish()))
    }

    /// Whether the command may have written before this request.
    pub(crate) fn continues(&self) -> bool {
        self.command.is_some_and(|command| command.continues)
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (text, command) = match text.split_once(".+") {
            Some((caller, command)) => {
                let number = u64::from_str_radix(command, 16).ok()? >> PROCESS_BITS;
                (caller, Some(CallerCommand { id: number >> 1, continues: number & 1 == 1 }))
            }
            None => (text, None),
        };
        let mut numbers = text.split('.').map(|part| u64::from_str_radix(part, 16).ok());
        let session = numbers.next()??;
        let processes = numbers.map(|number| {
            let (id, rest) = (number?.to_le_bytes()[0], number? >> 8);
            Some(CallerProcess { delay: rest >> 1, id, is_background: rest & 1 == 1 })
        });
        Some(Self { session, processes: processes.collect::<Option<_>>()?, command })
    }

    /// Flags each process in the chain that is one of `jobs` as a background job.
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

    /// Returns the length of the common prefix of both process chains, or `None` if the sessions
    /// differ.
    pub(crate) fn shared_with(&self, other: &Self) -> Option<usize> {
        let pairs = self.processes.iter().zip(&other.processes);
        let shared = pairs
            .take_while(|(process, other)| (process.delay, process.id) == (other.delay, other.id));
        (self.session == other.session).then(|| shared.count())
    }

    /// Whether the closest common ancestor, such as a script, started this caller's command after
    /// the command of `other`.
    pub(crate) fn began_after(&self, other: &Self) -> bool {
        let shared = self.shared_with(other);
        let commands = shared.and_then(|at| self.processes.get(at).zip(other.processes.get(at)));
        commands.is_some_and(|(process, other)| {
            (process.delay, process.id.wrapping_sub(other.id).cast_signed()) > (other.delay, 0)
        })
    }

    /// Whether this caller is in a background job directly under the session that started after the
    /// client of `other`. A job whose parent has exited appears directly under the session,
    /// whichever script started it.
    pub(crate) fn is_job_since(&self, other: &Self) -> bool {
        let began =
            other.processes.iter().fold(0, |sum, process| process.delay.saturating_add(sum));
        self.shared_with(other) == Some(0)
            && self.processes.first().zip(other.processes.last()).is_some_and(|(job, client)| {
                job.is_background
                    && (job.delay, job.id.wrapping_sub(client.id).cast_signed()) > (began, 0)
            })
    }

    /// Whether both callers are in the same session, and every background job that contains this
    /// caller also contains `other`.
    pub(crate) fn is_foreground_for(&self, other: &Self) -> bool {
        self.shared_with(other).is_some_and(|shared| {
            !self.processes[shared..].iter().any(|process| process.is_background)
        })
    }
}

impl fmt::Display for CallerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}", self.session)?;
        self.processes.iter().try_for_each(|process| {
            let number = (process.delay << 9)
                | (u64::from(process.is_background) << 8)
                | u64::from(process.id);
            write!(f, ".{number:x}")
        })?;
        self.command.map_or(Ok(()), |CallerCommand { id, continues }| {
            write!(f, ".+{:x}", ((id << 1) | u64::from(continues)) << PROCESS_BITS)
        })
    }
}

/// Returns the trailer field that identifies the request with this baton in its entry.
pub(crate) fn recorded_baton(nonce: u64) -> String {
    format!("#{nonce:016x}")
}

/// Whether the value of a [`SENDER_HEADER`] is valid and may be stored in the log.
pub(crate) fn are_caller_ids(text: &str) -> bool {
    (1..=CALLER_IDS_BYTES_MAX).contains(&text.len())
        && text.split(',').all(|id| id.is_empty() || CallerId::parse(id).is_some())
}

/// Splits a recorded request into its JSON (including any summary), its caller ids and its user's
/// name.
pub(crate) fn split_sender(payload: &[u8]) -> (&[u8], Option<&str>, Option<&[u8]>) {
    let (request, fields, name) = split_trailer(payload);
    let caller_ids = fields.and_then(|fields| fields.split('#').next());
    (request, caller_ids.filter(|caller_ids| !caller_ids.is_empty()), name)
}

/// The text of a recorded request's [`record::RequestRecord`], if it has one.
pub(crate) fn find_record(payload: &[u8]) -> Option<&str> {
    // A baton has only hex digits, so it cannot begin with the record's prefix.
    split_trailer(payload).1?.split('#').skip(1).find(|field| field.starts_with(record::PREFIX))
}

/// Adds a record or a receipt to a recorded request, before the name of its user.
pub(crate) fn insert_record(payload: &mut Vec<u8>, record: &impl fmt::Display) {
    let (_, fields, name) = split_trailer(payload);
    let start: &[u8] = if fields.is_some() { &[] } else { &TRAILER_START };
    let end = payload.len() - name.map_or(0, |name| name.len() + 1);
    payload.splice(end..end, [start, format!("#{record}").as_bytes()].concat());
}

/// Returns the JSON (including any summary), the `#`-separated fields, and the user's name.
fn split_trailer(payload: &[u8]) -> (&[u8], Option<&str>, Option<&[u8]>) {
    let (request, name) = memchr::memchr(0, payload)
        .map_or((payload, None), |at| (&payload[..at], Some(&payload[at + 1..])));
    let start = memchr::memrchr(SUMMARY_SEPARATOR, request).unwrap_or(request.len());
    match request[start..].strip_prefix(&TRAILER_START) {
        Some(text) => (&request[..start], Some(str::from_utf8(text).unwrap_or_default()), name),
        None => (request, None, name),
    }
}

#[cfg(test)]
mod tests {
    use super::record::RequestRecord;
    use super::*;

    #[test]
    fn the_sender_is_found_after_any_request() {
        for request in [&b"[\"@\"]"[..], b"[\"cut\x01[0,[]]"] {
            for (name, caller_ids) in
                [(None, Some("a.1,")), (Some("\u{1}@"), None), (Some(""), Some("a"))]
            {
                let mut payload = request.to_vec();
                WriteSender { name: name.map(From::from), caller_ids: caller_ids.map(From::from) }
                    .append_with(name.and(Some(7)), &mut payload);
                assert_eq!(find_record(&payload), None);
                insert_record(&mut payload, &RequestRecord::parse("v1q 0:u").unwrap());
                assert_eq!(find_record(&payload), Some("v1q 0:u"));
                assert_eq!(split_sender(&payload), (request, caller_ids, name.map(str::as_bytes)));
            }
        }
        assert!(
            are_caller_ids(",a.1,")
                && !are_caller_ids("a\0ann")
                && !are_caller_ids(&"a,".repeat(2000))
        );
    }

    #[test]
    fn all_requests_of_a_command_have_its_id() {
        let parse = |text| CallerId::parse(text).unwrap();
        let [first, second] = ["a.301.+400", "a.301.+600"].map(parse);
        assert!(first.command() == second.command() && second.continues() && !first.continues());
        assert_eq!(second.to_string(), "a.301.+600");
        for other in ["a.301.+800", "a.302.+400", "b.301.+400", "a.301"] {
            assert_ne!(parse(other).command(), first.command(), "{other}");
        }
    }

    #[test]
    fn commands_are_ordered_by_their_tick_and_then_by_their_id() {
        let caller_ids = ["a.2ff.e00", "a.301", "a.400"].map(|text| CallerId::parse(text).unwrap());
        assert!(
            caller_ids.is_sorted_by(
                |earlier, next| next.began_after(earlier) && !earlier.began_after(next)
            )
        );
        assert_eq!(caller_ids[1].to_string(), "a.301");
    }
}
