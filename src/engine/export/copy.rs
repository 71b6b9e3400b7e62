//! Copies a snapshot to a file with SQLite's backup API, for exports that need a file instead of a
//! stream.
//!
//! The source holds a read transaction, so concurrent writes never restart the copy. The copy runs
//! in steps only so that it can be cancelled. The result is a single file in rollback-journal mode,
//! whose pages have been verified against the snapshot's checksums.

use std::io::{self, BufReader, Read as _};
use std::path::Path;
use std::time::Duration;

use rusqlite::backup::{Backup, StepResult};
use rusqlite::{Connection, OpenFlags};

use super::snapshot::Snapshot;
use crate::engine::check::load;
use crate::engine::files::replace::{JOURNAL_BYTES_AT, ROLLBACK_BYTES};
use crate::engine::run::fault;
use crate::engine::temporary_vfs;
use crate::replication::storage::checked_file::CheckedFile;

const READ_BYTES: usize = 256 << 10;

/// Pages between cancellation checks: a few milliseconds of work.
const STEP_PAGES: i32 = 1024;

/// SQLite instructions between cancellation checks during VACUUM.
const VACUUM_INSTRUCTIONS: i32 = 100_000;

/// Delay before retrying a step that returned busy, which is unexpected because the destination is
/// private.
const PAUSE: Duration = Duration::from_millis(10);

/// Copies `snapshot` into a new, private file. Polls `should_continue` every few milliseconds and
/// cancels if it returns false. On error, the caller removes the partial file.
/// Later reads of the file are verified by checksum for as long as the returned handle exists.
pub(crate) fn copy(
    snapshot: &Snapshot,
    path: &Path,
    mut should_continue: impl FnMut() -> bool,
) -> io::Result<CheckedFile> {
    let file = temporary_vfs::create(path)?;
    snapshot.read(|from| {
        let mut to = open(path).map_err(io::Error::other)?;
        let backup = Backup::new(from, &mut to).map_err(io::Error::other)?;
        loop {
            snapshot.check()?;
            if !should_continue() {
                return Err(cancelled());
            }
            match backup.step(STEP_PAGES).map_err(|error| to_io_error(path, &error))? {
                StepResult::Done => break,
                StepResult::More => {}
                _ => std::thread::sleep(PAUSE),
            }
        }
        drop(backup);
        compare(snapshot, &file, &mut should_continue)
    })?;
    file.write_at(&ROLLBACK_BYTES, JOURNAL_BYTES_AT as u64).map(|()| file)
}

/// Verifies the copy's page checksums. Skips page 1, whose counters and version differ.
fn compare(
    snapshot: &Snapshot,
    file: &CheckedFile,
    should_continue: &mut impl FnMut() -> bool,
) -> io::Result<()> {
    let mut copy = BufReader::with_capacity(READ_BYTES, file.reader());
    let mut bytes = vec![0; snapshot.page_bytes() as usize];
    copy.read_exact(&mut bytes)?;
    for page in 2..=snapshot.pages() {
        if page % STEP_PAGES.unsigned_abs() == 0 && !should_continue() {
            return Err(cancelled());
        }
        copy.read_exact(&mut bytes)?;
        snapshot.check_page(page, &bytes)?;
    }
    Ok(())
}

/// Opens the destination without journal or syncs, because a partial copy is useless anyway.
pub(in crate::engine) fn open(path: &Path) -> rusqlite::Result<Connection> {
    let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let connection = Connection::open_with_flags(path, flags)?;
    connection.execute_batch("PRAGMA journal_mode=OFF; PRAGMA synchronous=OFF")?;
    Ok(connection)
}

/// Writes a compacted copy of a database. On error, the caller removes the partial file.
pub fn vacuum_into(
    from: &Path,
    to: &Path,
    mut should_continue: impl FnMut() -> bool + Send + 'static,
) -> io::Result<()> {
    let mut connection = load::open_untrusted(from).map_err(io::Error::other)?;
    connection
        .progress_handler(VACUUM_INSTRUCTIONS, Some(move || !should_continue()))
        .and_then(|()| connection.execute_batch("PRAGMA query_only=OFF; PRAGMA synchronous=OFF"))
        .and_then(|()| connection.execute("VACUUM main INTO ?1", [to.to_string_lossy()]))
        .map_err(|error| to_io_error(to, &error))?;
    Ok(())
}

fn to_io_error(path: &Path, error: &rusqlite::Error) -> io::Error {
    let kind = match error.sqlite_error_code() {
        Some(rusqlite::ErrorCode::DiskFull) => io::ErrorKind::StorageFull,
        Some(rusqlite::ErrorCode::OperationInterrupted) => return cancelled(),
        _ => io::ErrorKind::Other,
    };
    io::Error::new(kind, format!("{}: {}", path.display(), fault::message(error)))
}

pub(super) fn cancelled() -> io::Error {
    io::Error::new(io::ErrorKind::BrokenPipe, "the copy was given up")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::export::snapshot::{Limits, OpenSnapshots, connect};
    use crate::replication::raft::EntryId;

    #[test]
    fn a_copy_is_one_file_with_the_pinned_state() {
        let dir = tempfile::tempdir().unwrap();
        let (live, copied) = (dir.path().join("live"), dir.path().join("a copy"));
        let writer = Connection::open(&live).unwrap();
        writer
            .execute_batch("PRAGMA journal_mode=WAL; CREATE TABLE t(a); INSERT INTO t VALUES(1)")
            .unwrap();
        let limits = Limits { wal_bytes_max: 0, age_max: Duration::MAX, free_bytes_min: 0 };
        let snapshots = OpenSnapshots::new(limits);
        let snapshot = connect(&live).unwrap().pin(EntryId::default(), &snapshots).unwrap();
        writer.execute_batch("INSERT INTO t VALUES(2)").unwrap();
        copy(&snapshot, &copied, || true).unwrap();
        assert!(copy(&snapshot, &copied, || true).is_err(), "nothing is overwritten");
        let count = |path: &Path| {
            let connection = load::open_untrusted(path).unwrap();
            connection.query_row("SELECT count(*) FROM t", [], |row| row.get::<_, i64>(0)).unwrap()
        };
        assert_eq!(count(&copied), 1);
        let header = std::fs::read(&copied).unwrap();
        assert_eq!(header[JOURNAL_BYTES_AT..JOURNAL_BYTES_AT + 2], ROLLBACK_BYTES);
        assert_eq!(header.len() as u64, snapshot.bytes());
        load::check(&copied, || true).unwrap();
        let small = dir.path().join("vacuumed");
        vacuum_into(&copied, &small, || true).unwrap();
        assert_eq!(count(&small), 1);

        let other = dir.path().join("other");
        let error = copy(&snapshot, &other, || false).unwrap_err();
        assert_eq!(error.to_string(), "the copy was given up");
        assert!(snapshots.enforce(1, 0).is_some(), "a limit ends the snapshot");
        let ended = dir.path().join("ended");
        let error = copy(&snapshot, &ended, || true).unwrap_err().to_string();
        assert!(error.contains("cancelled") || error.contains("closed"), "{error}");
    }
}
