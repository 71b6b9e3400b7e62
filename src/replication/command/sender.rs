//! Records who sent a write: the user's name, and the *caller id* of the client command.
//!
//! `revert last` must find all the writes of one command, even if several terminals and scripts
//! share a user. The client therefore sends a caller id in an HTTP header, and the leader stores it
//! in the log entry. Because the client chooses its own id, a caller id must never grant a
//! permission. In `19f2c41d07a.+400`, the first number is a hash of `QUORLITE_CALLER` or else
//! random, and the number after `+` identifies the command. Releases up to 0.7.0 put further numbers
//! in between. Another program may send just one number, which counts as its name.
//!
//! In an entry, the request's JSON is followed by the trailer
//! `\x01@CALLER_IDS#BATON#RECEIPT#RECORD#TABLES\0USER`. The baton identifies a request that
//! continues a transaction, the receipt serves a client whose response may get lost, and the record
//! holds the statements' outcomes (see `command::record`). For the tables, see
//! `command::indirect_writes`. An entry of `protect` has only a field with its file's record. Each
//! part is optional, and older releases ignore the parts that they do not know.

use std::fmt;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use super::indirect_writes::{self, IndirectWrites};
use super::pages::{SUMMARY_SEPARATOR, with_user};
use super::record;

/// Carries a caller id. A batch of the write queue has one id per request, separated by commas.
pub(crate) const SENDER_HEADER: &str = "X-QUORLITE-SENDER";

/// Carries the caller id of the caller's last command, if that command failed or sent no write.
pub(crate) const UNFINISHED_HEADER: &str = "X-QUORLITE-UNFINISHED";

/// Enough for a hundred queued requests, and far below the size limit of a request's headers.
pub(crate) const CALLER_IDS_BYTES_MAX: usize = 2048;

/// Older releases mistake what follows these bytes for an unreadable summary, and ignore it.
const TRAILER_START: [u8; 2] = [SUMMARY_SEPARATOR, b'@'];

/// The first character of the field with the record of a protected file.
pub(crate) const FILE_RECORD_PREFIX: char = 'p';

/// The width of a name's hash, and of a random id. With 200,000 other commands in the log, about
/// one search in five million meets a collision.
pub(crate) const ID_BITS: u32 = 40;

/// The bit that is set in a hash of `QUORLITE_CALLER`.
pub(crate) const NAMED_CALLER: u64 = 1 << ID_BITS;

/// The number of unused low bits in the number that identifies a command.
const UNUSED_BITS: u32 = 9;

/// The sender of a write, as the log stores it after the request's JSON.
#[derive(Clone, Debug, Default)]
pub(crate) struct WriteSender {
    /// The user's name. Empty if the `quorlite` client sent the write without a user.
    pub(crate) name: Option<String>,
    /// The comma-separated caller ids, as received in `SENDER_HEADER`.
    pub(crate) caller_ids: Option<String>,
    /// What the sender calls the database that it loads. Only the entry of a load records it.
    pub(crate) file_name: Option<String>,
}

impl WriteSender {
    pub(crate) fn append_to(&self, payload: &mut Vec<u8>) {
        self.append_with(None, payload);
    }

    /// Records that the sender's command has written before, as its next request would.
    pub(crate) fn mark_continuing(&mut self) {
        if let Some((caller, command)) = self.caller_ids.as_ref().and_then(|id| id.split_once(".+"))
            && let Ok(command) = u64::from_str_radix(command, 16)
        {
            self.caller_ids = Some(format!("{caller}.+{:x}", command | (1 << UNUSED_BITS)));
        }
    }

    /// Appends the trailer to `payload`. `baton` is the nonce of a request that continues a
    /// transaction.
    pub(crate) fn append_with(&self, baton: Option<u64>, payload: &mut Vec<u8>) {
        if self.caller_ids.is_some() || baton.is_some() {
            payload.extend(TRAILER_START);
            payload.extend(self.caller_ids.as_deref().unwrap_or_default().bytes());
            payload.extend(baton.map_or_default(recorded_baton).bytes());
        }
        if let Some(name) = &self.name {
            payload.extend(with_user(&[], name.as_bytes()));
        }
    }
}

/// The caller id that the client sends.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CallerCommand {
    /// A hash of `QUORLITE_CALLER` with the bit `NAMED_CALLER` set, or a random number.
    pub(crate) caller: u64,
    pub(crate) id: u64,
    /// Whether the command may have written before this request.
    pub(crate) continues: bool,
}

impl fmt::Display for CallerCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let command = ((self.id << 1) | u64::from(self.continues)) << UNUSED_BITS;
        write!(f, "{:x}.+{command:x}", self.caller)
    }
}

/// The facts in a caller id of any release.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CallerId {
    /// Identifies a caller that has given itself a name.
    pub(crate) name: Option<u64>,
    /// Other programs, and clients up to 0.6.0, send none.
    pub(crate) command: Option<CommandId>,
    /// Whether the command may have written before this request.
    pub(crate) continues: bool,
}

/// Equal for all requests of one command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct CommandId(u64);

impl CallerId {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let hex = |number| u64::from_str_radix(number, 16).ok();
        let (caller, command) = match text.split_once(".+") {
            Some((caller, command)) => (caller, Some(hex(command)? >> UNUSED_BITS)),
            None => (text, None),
        };
        let numbers: Vec<u64> = caller.split('.').map(hex).collect::<Option<_>>()?;
        let is_named = numbers[0] & NAMED_CALLER != 0 || !text.contains('.');
        let command_id = |number: u64| {
            let mut hasher = DefaultHasher::new();
            (&numbers, number >> 1).hash(&mut hasher);
            CommandId(hasher.finish())
        };
        Some(Self {
            name: is_named.then_some(numbers[0]),
            command: command.map(command_id),
            continues: command.is_some_and(|number| number & 1 == 1),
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
    find_field(payload, record::PREFIX)
}

pub(crate) fn find_indirect_writes(payload: &[u8]) -> IndirectWrites {
    find_field(payload, indirect_writes::PREFIX).and_then(IndirectWrites::parse).unwrap_or_default()
}

/// The text of a protected file's record, without its prefix.
pub(crate) fn find_file_record(payload: &[u8]) -> Option<&str> {
    find_field(payload, FILE_RECORD_PREFIX)?.strip_prefix(FILE_RECORD_PREFIX)
}

fn find_field(payload: &[u8], prefix: char) -> Option<&str> {
    // A baton has only hex digits, so it cannot begin with the prefix of another field.
    split_trailer(payload).1?.split('#').skip(1).find(|field| field.starts_with(prefix))
}

/// Adds a field, such as a record or a receipt, to a recorded request, before the name of its user.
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
                WriteSender {
                    name: name.map(From::from),
                    caller_ids: caller_ids.map(From::from),
                    file_name: None,
                }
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
        assert!(first.command == second.command && second.continues && !first.continues);
        for other in ["a.301.+800", "a.302.+400", "b.301.+400", "a.301"] {
            assert_ne!(parse(other).command, first.command, "{other}");
        }
        assert_eq!(CallerCommand { caller: 10, id: 1, continues: true }.to_string(), "a.+600");
        let mut sender = WriteSender { caller_ids: Some("a.+400".into()), ..Default::default() };
        sender.mark_continuing();
        assert_eq!(sender.caller_ids.unwrap(), "a.+600");
    }
}
