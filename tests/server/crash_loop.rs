//! Simulates power cuts: sends SIGKILL at random times under load, and then damages the data that
//! was not synced.
//!
//! The kills hit writes (with checkpoints, backups and slow readers), loads, shutdown, recovery and
//! the first start. After each kill, every acknowledged write must exist exactly once, two tables
//! that change together must agree, and SQLite must find no corruption.
//!
//! `CRASH_LOOP_KILLS` sets the number of kills (`scripts/testing/crash-loop N`), `CRASH_LOOP_SEED` the
//! seed, and `CRASH_LOOP_MEGABYTES` the amount of extra data in the database.

use std::collections::BTreeSet;
use std::io::{Error, ErrorKind};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use rusqlite::Connection;
use rustix::process::Signal;
use serde_json::json;

use crate::support::client::Client;
use crate::support::golden::print_stderr;
use crate::support::server::{Options, Server};
use crate::support::synced::PowerCut;
use crate::support::{Random, environment_number};

/// The number of kills in an ordinary test run. `scripts/check --all` sets a higher number.
const KILLS: u64 = 24;

/// The number of connections that write concurrently.
const WRITERS: u64 = 4;

/// Size of each round's id range, which is divided among the writers.
const IDS: u64 = 1_000_000;

/// Longest time between a start and its kill.
const ALIVE_MAX_MILLISECONDS: u64 = 500;

/// Longest time between a start and a kill that is aimed at recovery.
const RECOVERS_MILLISECONDS: u64 = 60;

/// Longest time between a request to stop and the kill.
const STOPS_MILLISECONDS: u64 = 30;

/// Default number of kills during a first start.
const FIRST_STARTS: u64 = 40;

/// The acknowledged and unanswered writes of one round.
#[derive(Default)]
struct Sent {
    /// Ids of acknowledged writes to table `w`, which must exist.
    done: BTreeSet<u64>,
    /// Ids of unanswered writes to table `w`, which may exist.
    maybe: BTreeSet<u64>,
    /// Ids that must be in both `a` and `b`.
    done_pairs: BTreeSet<u64>,
    maybe_pairs: BTreeSet<u64>,
}

/// Totals verified in earlier rounds, so that each round checks only its own rows.
#[derive(Default)]
struct VerifiedTotals {
    rows: u64,
    sum: u64,
    pairs: u64,
    epoch: u64,
}

#[derive(Default)]
struct Tally {
    kills: u64,
    acknowledged: u64,
    files: u64,
    sectors: u64,
    names: u64,
    /// Kills between the two halves of a checkpoint.
    draining: u64,
}

/// Writes until the server is gone.
fn write_until_killed(address: SocketAddr, round: u64, writer: u64) -> Sent {
    let mut sent = Sent::default();
    let Ok(mut client) = Client::connect(address) else { return sent };
    for number in 0..IDS / WRITERS {
        let id = round * IDS + writer * (IDS / WRITERS) + number;
        let is_pair = number % 3 == 0;
        let (target, body) = if is_pair {
            let both =
                [format!("INSERT INTO a VALUES({id})"), format!("INSERT INTO b VALUES({id})")];
            ("/db/execute?transaction", json!(both))
        } else if number % 50 == 1 {
            ("/db/execute?queue&wait", json!([["INSERT INTO w(id) VALUES(?)", id]]))
        } else {
            (
                "/db/execute",
                json!([["INSERT INTO w(id, pad) VALUES(?, hex(randomblob(?)))", id, number % 400]]),
            )
        };
        let (done, maybe) = if is_pair {
            (&mut sent.done_pairs, &mut sent.maybe_pairs)
        } else {
            (&mut sent.done, &mut sent.maybe)
        };
        let Ok(reply) = client.request("POST", target, &[], body.to_string().as_bytes()) else {
            maybe.insert(id);
            return sent;
        };
        if reply.text().contains("stopping") {
            maybe.insert(id);
            return sent;
        }
        assert!(reply.is_success(), "write {id}: {} {}", reply.status(), reply.text());
        done.insert(id);
    }
    sent
}

/// Requests checkpoints and all kinds of backups until the server dies.
fn disturb_until_killed(address: SocketAddr, mut random: Random) {
    let Ok(mut client) = Client::connect(address) else { return };
    let mut send = |method: &str, target: &str, body: &[u8]| {
        let reply = client.request(method, target, &[], body)?;
        if reply.text().contains("stopping") {
            return Err(Error::from(ErrorKind::ConnectionAborted));
        }
        assert!(reply.status() < 300, "{target}: {} {}", reply.status(), reply.text());
        Ok(())
    };
    loop {
        let result = match random.below(6) {
            0..=2 => send("POST", "/snapshot?trailing_logs=10", b""),
            3 => send("GET", "/db/backup", b""),
            4 => send(
                "GET",
                ["/db/backup?vacuum", "/db/backup?fmt=sql"][usize::from(random.below(2) == 0)],
                b"",
            ),
            _ => send(
                "POST",
                "/db/load",
                b"INSERT INTO texts VALUES(1); INSERT INTO texts VALUES(2);",
            ),
        };
        if result.is_err() {
            return;
        }
    }
}

/// Runs long reads that keep checkpoints from copying the whole WAL.
fn hold_until_killed(address: SocketAddr) {
    let Ok(mut client) = Client::connect(address) else { return };
    let slow = "WITH RECURSIVE n(i) AS (SELECT count(*) FROM w UNION ALL SELECT i + 1 FROM n)
        SELECT max(i) FROM n";
    let target = "/db/query?level=none&db_timeout=150ms";
    let body = json!([slow]).to_string();
    while client.request("POST", target, &[], body.as_bytes()).is_ok() {}
}

/// Repeatedly loads `file`, a backup with a new epoch. Returns whether any load was acknowledged.
fn load_until_killed(address: SocketAddr, file: &[u8]) -> bool {
    let Ok(mut client) = Client::connect(address) else { return false };
    let mut is_done = false;
    while let Ok(reply) = client.request("POST", "/db/load", &[], file) {
        if reply.text().contains("stopping") {
            break;
        }
        assert!(reply.is_success(), "a load: {} {}", reply.status(), reply.text());
        is_done = true;
    }
    is_done
}

/// Returns a backup of the database with the epoch changed.
fn next_epoch(server: &Server, epoch: u64) -> Vec<u8> {
    let copy = server.get("/db/backup?fmt=delete");
    assert_eq!(copy.status(), 200, "{}", copy.text());
    let path = server.temp_dir().join("epoch.db");
    std::fs::write(&path, copy.body).expect("a file can be written");
    let connection = Connection::open(&path).expect("a backup opens");
    let sql = format!("UPDATE epoch SET n = {epoch}");
    connection.execute_batch(&sql).expect("a backup can be changed");
    connection.close().expect("nothing is in use");
    std::fs::read(&path).expect("the file is there")
}

/// Kills the server after a random delay. One time in four, it starts a shutdown first.
fn kill_within(server: &mut Server, milliseconds: u64, random: &mut Random) {
    let wait = |random: &mut Random, milliseconds| {
        // The sleep picks the time of the kill. There is no condition to wait for.
        std::thread::sleep(Duration::from_micros(random.below(1_000 * milliseconds)));
    };
    wait(random, milliseconds);
    if random.below(4) == 0 {
        server.signal(Signal::TERM);
        wait(random, STOPS_MILLISECONDS);
    }
    server.kill9();
}

fn numbers(server: &Server, sql: &str) -> Vec<u64> {
    let rows = server.query(sql);
    let rows = rows.as_array().expect("rows").iter();
    rows.map(|row| row[0].as_u64().expect("a number")).collect()
}

fn number(server: &Server, sql: &str) -> u64 {
    numbers(server, sql)[0]
}

/// Asserts that `actual` has no duplicates, all ids of `done`, and otherwise only ids in `maybe`.
fn assert_ids(actual: &[u64], done: &BTreeSet<u64>, maybe: &BTreeSet<u64>, what: &str) {
    let unique: BTreeSet<u64> = actual.iter().copied().collect();
    assert_eq!(unique.len(), actual.len(), "{what}: something is there twice");
    let lost: Vec<_> = done.difference(&unique).take(5).collect();
    assert!(lost.is_empty(), "{what}: acknowledged and lost: {lost:?} ... of {}", done.len());
    let unexpected: Vec<_> =
        unique.iter().filter(|id| !done.contains(id) && !maybe.contains(id)).collect();
    assert!(unexpected.is_empty(), "{what}: never sent: {unexpected:?}");
}

fn check(server: &Server, round: u64, sent: &Sent, known: &mut VerifiedTotals) {
    let (from, to) = (round * IDS, (round + 1) * IDS);
    let range = format!("WHERE id >= {from} AND id < {to}");
    let rows = numbers(server, &format!("SELECT id FROM w {range}"));
    assert_ids(&rows, &sent.done, &sent.maybe, "single writes");
    let pairs = numbers(server, &format!("SELECT id FROM a {range}"));
    assert_ids(&pairs, &sent.done_pairs, &sent.maybe_pairs, "pairs");
    let differ = "SELECT count(*) FROM (SELECT id FROM a EXCEPT SELECT id FROM b)
        UNION ALL SELECT count(*) FROM (SELECT id FROM b EXCEPT SELECT id FROM a)
        UNION ALL SELECT (SELECT count(*) FROM a) - (SELECT count(*) FROM b)
        UNION ALL SELECT count(*) % 2 FROM texts";
    assert_eq!(numbers(server, differ), [0, 0, 0, 0], "what changes together differs");
    known.rows += rows.len() as u64;
    known.sum += rows.iter().sum::<u64>();
    known.pairs += pairs.len() as u64;
    let all = "SELECT count(*) FROM w UNION ALL SELECT coalesce(sum(id), 0) FROM w UNION ALL SELECT count(*) FROM a";
    assert_eq!(
        numbers(server, all),
        [known.rows, known.sum, known.pairs],
        "rows of earlier rounds"
    );
    assert_eq!(server.query("PRAGMA integrity_check"), json!([["ok"]]), "integrity");
}

/// Runs writes, checkpoints and backups, then kills the server.
fn round_of_writes(server: &mut Server, round: u64, random: &mut Random) -> Sent {
    let address = server.http();
    let seed = Random(random.next());
    std::thread::scope(|scope| {
        let writers: Vec<_> = (0..WRITERS)
            .map(|writer| scope.spawn(move || write_until_killed(address, round, writer)))
            .collect();
        scope.spawn(move || disturb_until_killed(address, seed));
        if round.is_multiple_of(2) {
            scope.spawn(move || hold_until_killed(address));
        }
        kill_within(server, ALIVE_MAX_MILLISECONDS, random);
        let mut all = Sent::default();
        for writer in writers {
            let mut sent = writer.join().expect("no write is refused");
            all.done.append(&mut sent.done);
            all.maybe.append(&mut sent.maybe);
            all.done_pairs.append(&mut sent.done_pairs);
            all.maybe_pairs.append(&mut sent.maybe_pairs);
        }
        all
    })
}

/// Loads the next epoch repeatedly, then kills the server. Returns whether a load was acknowledged.
fn round_of_loads(server: &mut Server, random: &mut Random, known: &mut VerifiedTotals) -> bool {
    let file = next_epoch(server, known.epoch + 1);
    let address = server.http();
    let megabytes = file.len() as u64 >> 20;
    std::thread::scope(|scope| {
        let loader = scope.spawn(|| load_until_killed(address, &file));
        kill_within(server, ALIVE_MAX_MILLISECONDS + 30 * megabytes, random);
        loader.join().expect("no load is refused")
    })
}

#[test]
fn no_acknowledged_write_is_lost() {
    let kills = environment_number("CRASH_LOOP_KILLS", KILLS);
    let seed = environment_number("CRASH_LOOP_SEED", 1);
    let mut random = Random(seed);
    let power = PowerCut::prepare();
    let flags = ["-raft-snap", "100", "-raft-snap-int", "20ms", "-raft-snap-wal-size", "100000"];
    let megabytes = environment_number("CRASH_LOOP_MEGABYTES", 0);
    let fill = format!(
        "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {megabytes})
         INSERT INTO bulk SELECT randomblob(1000000) FROM n"
    );
    let mut server = Options::default().flags(&flags).environment(power.environment()).start();
    server.execute(&[
        "CREATE TABLE w (id INTEGER, pad TEXT)",
        "CREATE INDEX w_id ON w(id)",
        "CREATE TABLE a (id INTEGER)",
        "CREATE TABLE b (id INTEGER)",
        "CREATE TABLE texts (n INTEGER)",
        "CREATE TABLE epoch (n INTEGER)",
        "CREATE TABLE bulk (b BLOB)",
        &fill,
        "INSERT INTO epoch VALUES(0)",
    ]);
    let mut known = VerifiedTotals::default();
    let mut tally = Tally::default();
    let begin = Instant::now();
    for round in 1.. {
        if tally.kills >= kills {
            break;
        }
        let is_load = round % 6 == 5;
        let mut sent = Sent::default();
        let mut is_loaded = false;
        if is_load {
            is_loaded = round_of_loads(&mut server, &mut random, &mut known);
        } else {
            sent = round_of_writes(&mut server, round, &mut random);
        }
        cut_power(&mut server, &power, &mut random, &mut tally);
        if round % 4 == 3 {
            // Kill the server again while it recovers.
            server.spawn();
            kill_within(&mut server, RECOVERS_MILLISECONDS, &mut random);
            cut_power(&mut server, &power, &mut random, &mut tally);
        }
        server.start();
        check(&server, round, &sent, &mut known);
        let epoch = number(&server, "SELECT n FROM epoch");
        assert!(
            epoch == known.epoch + 1 || (epoch == known.epoch && !is_loaded),
            "a load was lost"
        );
        assert!(is_load || epoch == known.epoch, "an old load came back");
        known.epoch = epoch;
        tally.acknowledged += (sent.done.len() + 2 * sent.done_pairs.len()) as u64;
        if kills > KILLS && round % 20 == 0 {
            report(&tally, seed, begin);
        }
    }
    report(&tally, seed, begin);
    assert!(tally.acknowledged > kills, "too little was written to show anything");
    assert!(tally.names > 0, "no name was ever taken back: does the library see them?");
    assert!(tally.sectors > 0, "nothing was ever damaged: does the library see the writes?");
}

#[test]
fn a_node_survives_power_cuts_during_its_first_start() {
    let mut random = Random(environment_number("CRASH_LOOP_SEED", 1));
    let power = PowerCut::prepare();
    let mut tally = Tally::default();
    let mut server = Options::default().environment(power.environment()).start();
    for turn in 0..environment_number("CRASH_LOOP_FIRST_STARTS", FIRST_STARTS) {
        server.kill9();
        // The simulated power cut empties its journal of writes, and needs the directory to undo
        // them.
        power.strike(server.directory(), &mut random);
        std::fs::remove_dir_all(server.directory()).expect("one's own folder can be removed");
        for _ in 0..=turn % 3 {
            server.spawn();
            kill_within(&mut server, RECOVERS_MILLISECONDS / 2, &mut random);
            cut_power(&mut server, &power, &mut random, &mut tally);
        }
        server.start();
        server.execute(&["CREATE TABLE t (n)", "INSERT INTO t VALUES(1)"]);
        server.kill9();
        cut_power(&mut server, &power, &mut random, &mut tally);
        server.start();
        assert_eq!(server.query("SELECT n FROM t"), json!([[1]]), "turn {turn}");
        assert_eq!(server.query("PRAGMA integrity_check"), json!([["ok"]]), "turn {turn}");
    }
    assert!(tally.names > 0, "no name was ever taken back: does the library see them?");
}

/// Damages what the killed server had not synced.
fn cut_power(server: &mut Server, power: &PowerCut, random: &mut Random, tally: &mut Tally) {
    tally.kills += 1;
    let checkpoint_record =
        std::fs::read_to_string(server.directory().join("db/mark")).unwrap_or_default();
    tally.draining += u64::from(checkpoint_record.contains("draining"));
    let damage = power.strike(server.directory(), random);
    tally.files += damage.files;
    tally.sectors += damage.sectors;
    tally.names += damage.names;
}

fn report(tally: &Tally, seed: u64, begin: Instant) {
    print_stderr(&format!(
        "seed {seed}: {} kills ({} in checkpoints), {} sectors damaged in {} files, {} names undone, {} acknowledged writes, 0 lost, {:.0?}",
        tally.kills,
        tally.draining,
        tally.sectors,
        tally.files,
        tally.names,
        tally.acknowledged,
        begin.elapsed()
    ));
}
