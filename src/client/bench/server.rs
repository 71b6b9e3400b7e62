//! Connects to the server under test and manages the benchmark's tables.

use std::net::{SocketAddr, ToSocketAddrs as _};
use std::time::Duration;

use serde_json::{Value, json};

use super::http::{self, BenchConnection};
use super::shop::{self, Shop};
use super::url::BenchUrl;
use super::workload::{CREATE, DROP, Dataset, ROWS};
use crate::client::failure::{Failure, Status};

/// The timeout of a statement that prepares a table. Dropping a large table is slow.
const TIMEOUT: Duration = Duration::from_secs(120);

/// The timeout of the `/status` request. It is short because the reply only decides whether to
/// warn, and an unresponsive server should not delay the real error.
const STATUS_TIMEOUT: Duration = Duration::from_secs(10);

/// Bytes received at a time while preparing.
const BUFFER_BYTES: usize = 16 << 10;

/// Rows per INSERT when filling the table: 2 MB, so that each makes a small Raft log entry.
const FILL_ROWS: u64 = 2_000;

/// Bytes of text per row.
const FILL_ROW_BYTES: u64 = 1_000;

/// Size of the text that rows are cut from. It exceeds gzip's window, so the table compresses to
/// about half, like real data.
const FILL_TEXT_BYTES: u64 = 100_000;

/// A server with its resolved addresses.
pub(super) struct BenchServer {
    pub(super) url: BenchUrl,
    pub(super) addresses: Vec<SocketAddr>,
}

impl BenchServer {
    pub(super) fn resolve(url: BenchUrl) -> Result<BenchServer, Failure> {
        let host = url.host.as_str();
        let unknown = |error| Failure::unreachable(format!("cannot find {host}: {error}"));
        let addresses: Vec<_> = (host, url.port).to_socket_addrs().map_err(unknown)?.collect();
        if addresses.is_empty() {
            return Err(Failure::unreachable(format!("{host} has no address")));
        }
        Ok(BenchServer { url, addresses })
    }

    /// Connects without retrying.
    pub(super) fn connect(
        &self,
        timeout: Duration,
        buffer: usize,
    ) -> Result<BenchConnection, Failure> {
        BenchConnection::open(&self.addresses, timeout, buffer).map_err(|error| {
            Failure::unreachable(format!("cannot connect to {}: {error}", self.url.authority))
        })
    }

    /// Whether the server reports an unoptimised build. Returns false if that is unknown: rqlite
    /// and older releases do not report their build, and the user may not have permission to ask.
    pub(super) fn is_unoptimised(&self) -> bool {
        let request = http::request(&self.url, "GET", "/status?key=runtime.optimised", b"");
        let Ok(mut connection) = self.connect(STATUS_TIMEOUT, BUFFER_BYTES) else { return false };
        let mut body = Vec::new();
        connection.exchange(&request, &mut body).is_ok() && body.trim_ascii() == b"false"
    }

    /// Recreates and fills the table `quorlite_bench`. `size` applies to [`Dataset::Bytes`].
    pub(super) fn prepare(&self, dataset: Dataset, size: u64) -> Result<(), Failure> {
        self.execute(&json!([DROP, CREATE]))?;
        match dataset {
            Dataset::Empty | Dataset::Shop => Ok(()),
            Dataset::Rows => self.execute(&json!([[fill(ROWS, "NULL")]])),
            Dataset::Bytes => {
                let text = noise();
                let start = format!(
                    "substr(?, 1 + (i * 7919 + ?) % {}, {FILL_ROW_BYTES})",
                    FILL_TEXT_BYTES - FILL_ROW_BYTES
                );
                let sql = fill(FILL_ROWS, &start);
                for offset in 0..size.div_ceil(FILL_ROWS * FILL_ROW_BYTES) {
                    self.execute(&json!([[sql, text, offset * 31]]))?;
                }
                Ok(())
            }
        }
    }

    /// Recreates and fills the tables of the `shop-*` workloads. Returns whether the server
    /// enforces their foreign keys.
    pub(super) fn open_shop(&self, shop: Shop) -> Result<bool, Failure> {
        self.close_shop()?;
        self.execute(&json!(shop::CREATE))?;
        // Probe with a write, because `/status` does not reflect a PRAGMA and needs another
        // permission.
        let (status, body) = self.exchange("/db/execute", &json!(shop::ORPHAN))?;
        let is_enforced = memchr::memmem::find(&body, b"FOREIGN KEY constraint failed").is_some();
        if !is_enforced {
            self.check_reply(status, &body)?;
        }
        shop.fill_statements().try_for_each(|sql| self.execute(&json!([sql])))?;
        Ok(is_enforced)
    }

    /// Drops the shop's tables, and with them its indexes and its trigger.
    pub(super) fn close_shop(&self) -> Result<(), Failure> {
        self.execute(&json!(shop::DROP))
    }

    /// Waits for queued writes, then drops the table.
    pub(super) fn clean_up(&self) -> Result<(), Failure> {
        let last = json!(["DELETE FROM quorlite_bench WHERE id = -1"]);
        self.post("/db/execute?queue&wait&timeout=100s", &last)?;
        self.execute(&json!([DROP]))
    }

    fn execute(&self, statements: &Value) -> Result<(), Failure> {
        self.post("/db/execute", statements)
    }

    /// Sends statements and fails if the reply holds any error.
    fn post(&self, target: &str, statements: &Value) -> Result<(), Failure> {
        let (status, body) = self.exchange(target, statements)?;
        self.check_reply(status, &body)
    }

    /// Sends statements and returns the reply's status and body.
    fn exchange(&self, target: &str, statements: &Value) -> Result<(u16, Vec<u8>), Failure> {
        let request = http::request(&self.url, "POST", target, statements.to_string().as_bytes());
        let mut body = Vec::new();
        let lost = |broken| Failure::unreachable(format!("{}: {broken}", self.url.authority));
        let head = self.connect(TIMEOUT, BUFFER_BYTES)?.exchange(&request, &mut body);
        Ok((head.map_err(lost)?.status, body))
    }

    fn check_reply(&self, status: u16, body: &[u8]) -> Result<(), Failure> {
        if status != 200 || has_error(body) {
            let description = describe(status, body);
            return Err(status_failure(
                status,
                format!("{} answered {description}", self.url.authority),
            ));
        }
        Ok(())
    }
}

/// Maps an HTTP status to a failure with the matching exit status.
pub(super) fn status_failure(status: u16, text: String) -> Failure {
    let exit = match status {
        401 | 403 => Status::Unauthorised,
        503 => Status::NotReady,
        _ => Status::Refused,
    };
    Failure::new(exit, text)
}

/// Whether a JSON reply reports a failure. A text search is enough, because the benchmark's own
/// rows never contain these keys.
pub(super) fn has_error(body: &[u8]) -> bool {
    // A failed step of a batch in Hrana (libSQL's protocol) has only a `message` key.
    [&b"\"error\":"[..], b"\"message\":"]
        .iter()
        .any(|key| memchr::memmem::find(body, key).is_some())
}

/// Formats a reply for an error message, truncating the body.
pub(super) fn describe(status: u16, body: &[u8]) -> String {
    let text = String::from_utf8_lossy(&body[..body.len().min(200)]);
    let hint = match status {
        401 => " (credentials are part of the URL: http://user:password@host:port)",
        301 | 302 | 307 | 308 => " (redirects are not followed: name the other server)",
        _ => "",
    };
    format!("{status}{hint} {}", text.trim()).trim_end().to_owned()
}

/// Returns SQL that inserts `rows` rows. `body` is an SQL expression that may use the row number
/// `i`.
fn fill(rows: u64, body: &str) -> String {
    format!(
        "INSERT INTO quorlite_bench(name, amount, body) WITH RECURSIVE n(i) AS \
         (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {rows}) \
         SELECT 'name' || i, i, {body} FROM n"
    )
}

/// Returns pseudo-random hexadecimal digits, the same in every run (xorshift, Marsaglia 2003).
fn noise() -> String {
    let mut state = 0x2545_f491_4f6c_dd1d_u64;
    let mut text = String::new();
    while (text.len() as u64) < FILL_TEXT_BYTES {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        text.push_str(&format!("{state:016x}"));
    }
    text
}
