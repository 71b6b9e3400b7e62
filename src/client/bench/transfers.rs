//! Benchmarks transfers of the whole database: backups (downloads) and loads (uploads).
//!
//! The bytes of a backup are counted and discarded. The load benchmark keeps one fresh backup in a
//! temporary file, and uploads it repeatedly.

use std::fs::File;
use std::io::{self, Seek as _, Write as _};
use std::time::{Duration, Instant};

use super::http::{self, BenchConnection, BenchHttpError, ReplyHead};
use super::sample::{ErrorCounts, median};
use super::server::{BenchServer, describe, has_error, status_failure};
use crate::client::failure::Failure;
use crate::client::input::inspect;

/// Transfers per result line, which shows their median.
pub(super) const TRANSFERS: usize = 3;

/// Idle timeout. A server may check or rewrite gigabytes before it responds.
const TIMEOUT: Duration = Duration::from_secs(900);

/// Bytes received at a time.
const BUFFER_BYTES: usize = 256 << 10;

/// How much of a reply is kept for the error message.
const REPLY_BYTES_MAX: usize = 1024;

/// Medians over the transfers that succeeded, or zeros if none did.
#[derive(Default)]
pub(super) struct TransferStats {
    /// Size of the last transfer. Sizes differ only if another client writes.
    pub(super) bytes: u64,
    /// Backup: from the request to the first body byte. Load: from the last byte sent to the reply.
    pub(super) wait_milliseconds: f64,
    pub(super) seconds: f64,
    /// One megabyte is 10^6 bytes.
    pub(super) megabytes_per_second: f64,
    pub(super) errors: ErrorCounts,
}

#[derive(Clone, Copy)]
struct TransferTiming {
    bytes: u64,
    wait: Duration,
    total: Duration,
}

/// A failed transfer.
#[derive(Debug, thiserror::Error)]
enum TransferError {
    /// The server reported an error: the HTTP status and the start of the body.
    #[error("{}", describe(*.0, .1))]
    Reply(u16, Vec<u8>),
    #[error(transparent)]
    Broken(#[from] BenchHttpError),
}

/// Fetches backups with the given parameters.
pub(super) fn measure_backup(
    server: &BenchServer,
    parameters: &str,
) -> Result<TransferStats, Failure> {
    repeat(|| fetch(server, parameters, &mut io::sink()))
}

/// Fetches one backup and loads it, several times.
pub(super) fn measure_load(server: &BenchServer) -> Result<TransferStats, Failure> {
    let (file, temp_path) = inspect::make_temp_file(&inspect::temp_file_dir())?;
    // With a plain `std::fs::File`, `io::copy` sends the data without leaving the kernel.
    let mut file = file
        .into_unwatched()
        .map_err(|error| Failure::local(temp_path.path().display(), &error))?;
    fetch(server, "fmt=binary", &mut file)?.map_err(|error| match error {
        TransferError::Reply(status, _) => {
            status_failure(status, format!("no backup to load: {error}"))
        }
        TransferError::Broken(_) => Failure::unreachable(format!("no backup to load: {error}")),
    })?;
    repeat(|| send(server, &mut file))
}

/// Runs `transfer` `TRANSFERS` times, and returns the medians and the error counts.
fn repeat(
    mut transfer: impl FnMut() -> Result<Result<TransferTiming, TransferError>, Failure>,
) -> Result<TransferStats, Failure> {
    let (mut timings, mut errors) = (Vec::new(), ErrorCounts::default());
    for _ in 0..TRANSFERS {
        let outcome = transfer()?;
        match outcome {
            Ok(timing) => timings.push(timing),
            Err(TransferError::Reply(200, _)) => errors.sql += 1,
            Err(TransferError::Reply(..)) => errors.status += 1,
            Err(TransferError::Broken(_)) => errors.broken += 1,
        }
        errors.first = errors.first.or(outcome.err().map(|error| error.to_string()));
    }
    let median_of =
        |figure: fn(&TransferTiming) -> f64| median(timings.iter().map(figure).collect());
    Ok(TransferStats {
        bytes: timings.last().map_or(0, |timing| timing.bytes),
        wait_milliseconds: median_of(|timing| timing.wait.as_secs_f64() * 1e3),
        seconds: median_of(|timing| timing.total.as_secs_f64()),
        megabytes_per_second: median_of(|timing| {
            timing.bytes as f64 / 1e6 / timing.total.as_secs_f64()
        }),
        errors,
    })
}

/// Receives one backup. The outer error aborts the benchmark. The inner error is counted.
fn fetch(
    server: &BenchServer,
    parameters: &str,
    sink: &mut dyn io::Write,
) -> Result<Result<TransferTiming, TransferError>, Failure> {
    let mut connection = server.connect(TIMEOUT, BUFFER_BYTES)?;
    let request = http::request(&server.url, "GET", &format!("/db/backup?{parameters}"), b"");
    let mut write_error = None;
    let mut attempt = || -> Result<TransferTiming, TransferError> {
        let begun = Instant::now();
        connection.stream.write_all(&request).map_err(BenchHttpError::Io)?;
        let head = connection.receive_head()?;
        if head.status != 200 {
            return Err(TransferError::Reply(head.status, start_of_body(&mut connection, &head)?));
        }
        let (mut first, mut bytes) = (None, 0);
        connection.receive_body(&head, &mut |piece| {
            first.get_or_insert_with(|| begun.elapsed());
            bytes += piece.len() as u64;
            sink.write_all(piece).map_err(|error| {
                write_error = Some(error);
                BenchHttpError::Malformed("it could not be kept")
            })
        })?;
        let total = begun.elapsed();
        Ok(TransferTiming { bytes, wait: first.unwrap_or(total), total })
    };
    let outcome = attempt();
    write_error.map_or(Ok(outcome), |error| Err(Failure::local("cannot keep the backup", &error)))
}

/// Uploads one file to `/db/load`. The two levels of errors are as in `fetch`.
fn send(
    server: &BenchServer,
    file: &mut File,
) -> Result<Result<TransferTiming, TransferError>, Failure> {
    let unreadable = |error: io::Error| Failure::local("cannot read the kept backup", &error);
    let bytes = file.metadata().map_err(unreadable)?.len();
    file.rewind().map_err(unreadable)?;
    let mut connection = server.connect(TIMEOUT, BUFFER_BYTES)?;
    let mut attempt = || -> Result<TransferTiming, TransferError> {
        let begun = Instant::now();
        let request = http::head(&server.url, "POST", "/db/load", bytes);
        connection.stream.write_all(&request).map_err(BenchHttpError::Io)?;
        let sent = io::copy(file, &mut connection.stream);
        let waiting = Instant::now();
        // A server that refuses the upload may answer and close before it has read everything.
        let head = connection
            .receive_head()
            .map_err(|error| sent.err().map_or(error, BenchHttpError::Io))?;
        let reply = start_of_body(&mut connection, &head)?;
        if head.status != 200 || has_error(&reply) {
            return Err(TransferError::Reply(head.status, reply));
        }
        Ok(TransferTiming { bytes, wait: waiting.elapsed(), total: begun.elapsed() })
    };
    Ok(attempt())
}

/// Receives a whole body, and returns its first `REPLY_BYTES_MAX` bytes.
fn start_of_body(
    connection: &mut BenchConnection,
    head: &ReplyHead,
) -> Result<Vec<u8>, BenchHttpError> {
    let mut start = Vec::new();
    connection.receive_body(head, &mut |piece| {
        start.extend(piece.iter().take(REPLY_BYTES_MAX - start.len()));
        Ok(())
    })?;
    Ok(start)
}
