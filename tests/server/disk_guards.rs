//! Fills the disk with the free space guards enabled. Writes are rejected before the disk is full,
//! reads continue, SQL can free space, and writes resume automatically. The tests need root to
//! mount a tmpfs.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::client::program::quorlite;
use crate::support::client::Reply;
use crate::support::disk::Disk;
use crate::support::golden::print_stderr;
use crate::support::server::{Options, Server};
use crate::support::{StopOnDrop, eventually};

/// Size of the disk.
const MEGABYTES: u32 = 96;

/// Timeout for a node to notice free disk space.
const RESUME_MAX: Duration = Duration::from_secs(30);

/// Timeout for four writers to use up the space that a node has freed.
const FILL_MAX: Duration = Duration::from_secs(300);

/// The default `-disk-reserve`.
const RESERVE: u64 = 16 << 20;

fn start(disk: &Disk) -> Server {
    let server = Options::default().directory(&disk.path().join("node")).start();
    server.execute(&["CREATE TABLE t (id INTEGER PRIMARY KEY, b BLOB)"]);
    server
}

fn insert(server: &Server, id: i64, bytes: usize) -> Reply {
    let blob = "ab".repeat(bytes / 2);
    server.post("/db/execute", &json!([["INSERT INTO t VALUES(?, ?)", id, blob]]))
}

/// Writes until one write fails. Returns the number of successes and the error response.
fn fill(server: &Server, from: i64, bytes: usize) -> (i64, Reply) {
    for id in from..from + 20_000 {
        let reply = insert(server, id, bytes);
        if !reply.is_success() {
            return (id - from, reply);
        }
    }
    panic!("20,000 writes of {bytes} bytes fit on a small disk");
}

fn disk_status(server: &Server) -> Value {
    server.get("/status?key=store.quorlite.disk").json()
}

fn await_short(server: &Server, is_short: bool) {
    eventually("what is known of the disk is up to date", RESUME_MAX, || {
        (disk_status(server)["is_short"] == json!(is_short)).then_some(())
    });
}

#[test]
fn writes_are_refused_with_507_before_the_disk_is_full() {
    let Some(disk) = Disk::mount(MEGABYTES) else { return };
    let mut server = start(&disk);
    assert_eq!(disk_status(&server)["reserve_held"], json!(true), "{}", disk_status(&server));
    disk.fill(20 << 20);
    let (done, refusal) = fill(&server, 0, 10_000);
    assert!(done > 0, "there was room for some");
    assert_eq!(refusal.status(), 507, "{}", refusal.text());
    // The error is also in the JSON field that clients check.
    assert_eq!(refusal.json()["results"], json!([]), "{}", refusal.text());
    let error = refusal.json()["error"].as_str().unwrap_or("").to_owned();
    assert!(error.contains("-disk-free-min") && error.contains("use_reserve"), "{error}");
    assert!(disk.free() > 4 << 20, "{} bytes are left", disk.free());
    assert_eq!(disk_status(&server)["reserve_held"], json!(true), "it was not needed");
    // At the limit itself, smaller writes may still fit, or a checkpoint may free enough space.
    let more = usize::try_from(disk.free().saturating_sub(9 << 20)).unwrap();
    std::fs::write(disk.path().join("more"), vec![1; more]).unwrap();
    await_short(&server, true);
    let ready = server.get("/readyz");
    assert!(ready.status() == 503 && ready.text().contains("no room"), "{}", ready.text());
    for level in ["none", "weak", "linearizable", "strong"] {
        let target = format!("/db/query?level={level}&q=SELECT%20count(*)%20FROM%20t");
        let reply = server.get(&target);
        assert_eq!(reply.json()["results"][0]["values"], json!([[done]]), "{level}");
    }
    let load = server.post_bytes("/db/load", b"CREATE TABLE u(a);");
    assert_eq!(load.status(), 507, "{}", load.text());
    disk.release();
    eventually("writing goes on", RESUME_MAX, || {
        insert(&server, done, 10).is_success().then_some(())
    });
    assert_eq!(server.value("SELECT count(*) FROM t"), json!(done + 1), "what was acknowledged");
    assert!(server.is_ready(), "it is ready again");
    server.restart();
    assert_eq!(server.value("SELECT count(*) FROM t"), json!(done + 1), "after a restart");
}

/// Deleting rows is the only remedy when no other file can be removed.
#[test]
#[ignore = "long: scripts/check --all runs it"]
fn deleting_rows_frees_a_disk_that_the_database_has_filled() {
    let Some(disk) = Disk::mount(MEGABYTES) else { return };
    let server = start(&disk);
    let (done, refusal) = fill(&server, 0, 100_000);
    assert_eq!(refusal.status(), 507, "{}", refusal.text());
    let half = json!([["DELETE FROM t WHERE id < ?", done / 2]]);
    eventually("rows are deleted", RESUME_MAX, || {
        let refused = server.post("/db/execute", &half);
        // A checkpoint may have freed space already.
        let reply = if refused.is_success() {
            refused
        } else {
            assert_eq!(refused.status(), 507, "{}", refused.text());
            server.post("/db/execute?use_reserve", &half)
        };
        reply.is_success().then_some(())
    });
    // New rows reuse the freed pages.
    eventually("writing goes on", RESUME_MAX, || {
        insert(&server, 1_000_000, 100_000).is_success().then_some(())
    });
    let rows = done - done / 2 + 1;
    assert_eq!(server.value("SELECT count(*) FROM t"), json!(rows), "rows");
    empty_and_vacuum(&server, &disk);
}

/// Deletes the rows, runs VACUUM and asserts that the database's space is freed. Returns whether
/// the undo log had kept that space, so that `history --forget` was needed.
fn empty_and_vacuum(server: &Server, disk: &Disk) -> bool {
    let run = |words: &[&str]| {
        let ran = quorlite(server, words).run();
        assert_eq!(ran.status, Some(0), "{words:?}: {}", ran.stderr);
        ran.stderr
    };
    run(&["execute", "--use-reserve", "DELETE FROM t WHERE id < 1000000"]);
    let advice = run(&["execute", "--use-reserve", "VACUUM"]);
    let is_kept = advice.contains("history --forget");
    // That command also deletes the database that `undo` needs.
    assert_eq!(advice.contains("or to undo the last restore"), is_kept, "{advice}");
    eventually("writing goes on", RESUME_MAX, || insert(server, 0, 10).is_success().then_some(()));
    if is_kept {
        run(&["history", "--forget"]);
    }
    // The log and the WAL may keep 4 MiB each.
    let free_min = (u64::from(MEGABYTES) << 20) - RESERVE - (9 << 20);
    eventually("the disk has room", RESUME_MAX, || (disk.free() > free_min).then_some(()));
    await_short(server, false);
    assert_eq!(server.query("PRAGMA integrity_check"), json!([["ok"]]), "integrity");
    is_kept
}

/// The old pages fit on the disk in addition to the database, so the undo log uses all the space
/// that VACUUM frees.
#[test]
fn the_client_suggests_how_to_free_the_undo_log_after_a_vacuum() {
    let Some(disk) = Disk::mount(MEGABYTES) else { return };
    let server = start(&disk);
    server.execute(&["INSERT INTO t VALUES(1, randomblob(10000000))"]);
    assert!(empty_and_vacuum(&server, &disk), "the past has kept the rows");
}

/// Starts a server and fills its disk from outside. Returns the server and its row count, or `None`
/// if a concurrent checkpoint released the reserve.
fn filled_by_others(disk: &Disk) -> Option<(Server, i64)> {
    let server = start(disk);
    disk.fill(30 << 20);
    let (done, _) = fill(&server, 0, 100_000);
    disk.release();
    server.post_bytes("/snapshot", b"");
    disk.fill(0);
    // The node shrinks its log and its WAL within two seconds. Fill that space too.
    let more = disk.path().join("more");
    std::fs::create_dir(&more).expect("a folder in memory needs no room");
    for number in 0.. {
        std::thread::sleep(Duration::from_secs(3));
        // The writer thread answers this request, so afterwards it has finished freeing space.
        server.post_bytes("/snapshot", b"");
        let free = usize::try_from(disk.free()).expect("a small disk");
        if free == 0 {
            break;
        }
        std::fs::write(more.join(number.to_string()), vec![1; free]).ok();
    }
    let is_held = eventually("what is known of the disk is up to date", RESUME_MAX, || {
        let status = disk_status(&server);
        let is_held = status["reserve_held"] == json!(true);
        (!is_held || status["is_short"] == json!(true)).then_some(is_held)
    });
    is_held.then_some((server, done))
}

#[test]
fn the_reserve_is_released_when_needed_and_allocated_again() {
    let mut disks = (0..20).map_while(|_| Disk::mount(MEGABYTES)).peekable();
    if disks.peek().is_none() {
        return;
    }
    let filled = disks.find_map(|disk| filled_by_others(&disk).map(|node| (disk, node)));
    let (disk, (mut server, done)) = filled.expect("it is not always making a checkpoint");
    assert_eq!(server.get("/readyz").status(), 503, "/readyz");
    let delete = json!([["DELETE FROM t WHERE id < ?", done - 1]]);
    assert_eq!(server.post("/db/execute", &delete).status(), 507, "without the reserve");
    let reply = server.post("/db/execute?use_reserve", &delete);
    assert!(reply.is_success(), "{}", reply.text());
    assert_eq!(disk_status(&server)["reserve_held"], json!(false), "{}", disk_status(&server));
    assert!(!server.directory().join("reserve").exists(), "the file");
    assert_eq!(server.value("SELECT count(*) FROM t"), json!(1), "deleted");
    // Restart once with only the reserve available, and once with free space.
    server.kill9();
    server.spawn();
    eventually("it reads", RESUME_MAX, || {
        let target = "/db/query?level=none&q=SELECT%20count(*)%20FROM%20t";
        let mut client = crate::support::client::Client::connect(server.http()).ok()?;
        let reply = client.request("GET", target, &[], b"").ok()?;
        (reply.json()["results"][0]["values"] == json!([[1]])).then_some(())
    });
    disk.release();
    std::fs::remove_dir_all(disk.path().join("more")).expect("it was made");
    server.await_ready();
    eventually("the reserve is there again", RESUME_MAX, || {
        let file = std::fs::metadata(server.directory().join("reserve"));
        file.is_ok_and(|file| file.len() == RESERVE).then_some(())
    });
}

/// The results of one writer thread.
#[derive(Default)]
struct WriterResults {
    /// The value written for each acknowledged id.
    done: BTreeMap<i64, i64>,
    refused: u64,
    refused_with: BTreeMap<u16, u64>,
    longest: Duration,
}

/// Writes rows with verifiable content until `stop` is set.
fn load(server: &Server, writer: i64, stop: &AtomicBool) -> WriterResults {
    let mut seen = WriterResults::default();
    let mut client = server.client();
    let mut id = writer * 1_000_000;
    while !stop.load(Ordering::Relaxed) {
        id += 1;
        let value = id.wrapping_mul(7919) % 1_000_003;
        let body =
            json!([["INSERT INTO t VALUES(?, ?)", id, format!("{value}{}", "x".repeat(4_000))]]);
        let begin = Instant::now();
        let reply = client.request("POST", "/db/execute", &[], body.to_string().as_bytes());
        let reply = reply.expect("every write is answered");
        seen.longest = seen.longest.max(begin.elapsed());
        if reply.is_success() {
            seen.done.insert(id, value);
        } else {
            seen.refused += 1;
            *seen.refused_with.entry(reply.status()).or_default() += 1;
            std::thread::sleep(Duration::from_millis(5));
        }
    }
    seen
}

/// Reads until `stop` is set and returns the highest latency. Every read must succeed.
fn read(server: &Server, stop: &AtomicBool, reads: &AtomicU64) -> Duration {
    let mut longest = Duration::ZERO;
    let mut client = server.client();
    while !stop.load(Ordering::Relaxed) {
        let begin = Instant::now();
        let target = "/db/query?level=weak&q=SELECT%20max(id)%20FROM%20t";
        let reply = client.request("GET", target, &[], b"").expect("every read is answered");
        assert!(reply.is_success(), "a read fails while the disk is full: {}", reply.text());
        longest = longest.max(begin.elapsed());
        reads.fetch_add(1, Ordering::Relaxed);
        std::thread::sleep(Duration::from_millis(2));
    }
    longest
}

/// Asserts that every acknowledged row is intact. Returns the number of rows.
fn check(server: &Server, seen: &[WriterResults], when: &str) -> usize {
    let rows = server.query("SELECT id, CAST(rtrim(b, 'x') AS INTEGER) FROM t");
    let rows: BTreeMap<i64, i64> = rows
        .as_array()
        .expect("rows")
        .iter()
        .filter_map(|row| Some((row[0].as_i64()?, row[1].as_i64()?)))
        .collect();
    for (id, value) in seen.iter().flat_map(|seen| &seen.done) {
        assert_eq!(rows.get(id), Some(value), "{when}: {id} was acknowledged");
    }
    assert_eq!(server.query("PRAGMA integrity_check"), json!([["ok"]]), "{when}");
    rows.len()
}

/// Fills, holds and frees the disk three times. The last time, an outside file takes every byte.
#[test]
#[ignore = "long: scripts/check --all runs it"]
fn a_disk_is_filled_and_freed_under_load_and_nothing_is_lost() {
    let Some(disk) = Disk::mount(2 * MEGABYTES) else { return };
    let mut server = start(&disk);
    let (stop, reads) = (AtomicBool::new(false), AtomicU64::new(0));
    let mut figures = Vec::new();
    let (seen, longest_read) = std::thread::scope(|scope| {
        let writers: Vec<_> = (1..=4)
            .map(|writer| {
                let (server, stop) = (&server, &stop);
                scope.spawn(move || load(server, writer, stop))
            })
            .collect();
        let reader = scope.spawn(|| read(&server, &stop, &reads));
        let stop = StopOnDrop(&stop);
        for leave in [18 << 20, 12 << 20, 0] {
            let began = Instant::now();
            let is_short = |_| {
                std::thread::sleep(Duration::from_millis(500));
                disk_status(&server)["is_short"] == json!(true)
            };
            // The node frees some space itself, so the disk is filled repeatedly.
            eventually("the node stays short of space", FILL_MAX, || {
                disk.fill(leave);
                (0..4).all(is_short).then_some(())
            });
            let full_after = began.elapsed();
            // Keep the disk full for a while: reads continue and writes are rejected.
            std::thread::sleep(Duration::from_secs(2));
            let free = disk.free();
            disk.release();
            let freed = Instant::now();
            await_short(&server, false);
            figures.push((leave, full_after, free, freed.elapsed()));
            std::thread::sleep(Duration::from_millis(500));
        }
        drop(stop);
        let seen: Vec<WriterResults> =
            writers.into_iter().map(|writer| writer.join().expect("no panic")).collect();
        (seen, reader.join().expect("no panic"))
    });
    let rows = check(&server, &seen, "at the end");
    server.kill9();
    server.start();
    check(&server, &seen, "after a kill");
    let done: usize = seen.iter().map(|seen| seen.done.len()).sum();
    let refused: u64 = seen.iter().map(|seen| seen.refused).sum();
    let mut by_status = BTreeMap::<u16, u64>::new();
    for (status, count) in seen.iter().flat_map(|seen| &seen.refused_with) {
        *by_status.entry(*status).or_default() += count;
    }
    assert!(refused > 0 && done > 100, "{done} done, {refused} refused");
    let longest_write = seen.iter().map(|seen| seen.longest).max().unwrap_or_default();
    for (leave, full_after, free, again) in figures {
        print_stderr(&format!(
            "one node: {leave} bytes left free: short after {full_after:.1?}, {free} bytes free \
             while full, writing again {again:.1?} after there was room"
        ));
    }
    print_stderr(&format!(
        "one node: {done} writes acknowledged and all there ({rows} rows), {refused} refused \
         (by status {by_status:?}), {} reads answered; longest write {longest_write:.1?}, longest read \
         {longest_read:.1?}",
        reads.load(Ordering::Relaxed)
    ));
}

/// Each row is larger than the previous one, until they no longer fit.
#[test]
#[ignore = "long: scripts/check --all runs it"]
fn large_rows_come_and_go_on_a_small_disk() {
    let Some(disk) = Disk::mount(100) else { return };
    let server = start(&disk);
    let fits = |megabytes: u32| {
        let sql = format!("INSERT INTO t(b) VALUES(zeroblob({megabytes}000000))");
        let reply = server.post("/db/execute", &json!([sql]));
        eventually("rows are deleted", RESUME_MAX, || {
            let deleted = server.post("/db/execute?use_reserve", &json!(["DELETE FROM t"]));
            deleted.is_success().then_some(())
        });
        assert!([200, 507].contains(&reply.status()), "{megabytes} MB: {}", reply.text());
        reply.is_success()
    };
    assert!(fits(1));
    for megabytes in (10..70).step_by(10) {
        fits(megabytes);
    }
    assert!(!fits(90));
    eventually("writing goes on", RESUME_MAX, || fits(10).then_some(()));
}
