//! Kills writes at random times in a cluster of three nodes. Each write must be complete or absent,
//! in agreement with the responses to the writer and to the killer. `KILLS` sets the number of
//! kills, and `KILL_SEED` the seed.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde_json::{Value, json};

use super::{KILLED, SCHEMA, kill, list, options};
use crate::promises::site::WAIT_MAX;
use crate::support::golden::print_stderr;
use crate::support::hrana::{Stream, execute};
use crate::support::server::Server;
use crate::support::{Random, StopOnDrop, database, environment_number, eventually};

const WRITERS: u64 = 4;
const ROWS_PER_WRITE: i64 = 3;

/// The outcome of a write, as its client saw it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WriteOutcome {
    Written,
    Killed,
    /// Any other result. On a slow machine, the leader can change during a write.
    Unknown,
}

/// Writes three rows with the value `number`, through a random node and route.
fn write(nodes: &[Server], number: u64, random: &mut Random) -> WriteOutcome {
    let statements = [(); 3].map(|()| {
        let steps = [1, 1, 300, 10_000][random.index(4)];
        format!("INSERT INTO t SELECT {number} + 0 * count(*) FROM (SELECT 1 FROM endless LIMIT {steps})")
    });
    let server = &nodes[random.index(nodes.len())];
    let reply = match random.below(5) {
        0 => server.post("/db/execute", &json!(statements)),
        1 => server.post("/db/execute?transaction", &json!(statements)),
        2 => server.post_bytes("/db/load", (statements.join(";") + ";").as_bytes()),
        3 => server.request(
            "POST",
            "/db/execute?transaction",
            &[("Idempotency-Key", &number.to_string())],
            json!(statements).to_string().as_bytes(),
        ),
        _ => return in_session(server, &statements),
    };
    match reply.status() {
        409 if reply.text().contains(KILLED) => WriteOutcome::Killed,
        _ if reply.is_success() => WriteOutcome::Written,
        _ => WriteOutcome::Unknown,
    }
}

fn in_session(server: &Server, statements: &[String; 3]) -> WriteOutcome {
    let mut session = Stream::to(server.http());
    let [first, second, third] = statements.each_ref().map(String::as_str);
    let all = ["BEGIN IMMEDIATE", first, second, third, "COMMIT"];
    let Some(code) = all.into_iter().find_map(|sql| session.run(sql).err()) else {
        return WriteOutcome::Written;
    };
    drop(session.send(&[execute("ROLLBACK")]));
    if code.ends_with("KILLED") { WriteOutcome::Killed } else { WriteOutcome::Unknown }
}

/// Returns the work that was killed, and how many kills came too late.
fn kill_many(nodes: &[Server], count: u64, mut random: Random) -> (BTreeMap<String, Value>, u64) {
    let (mut killed, mut missed) = (BTreeMap::new(), 0);
    for _ in 0..count {
        let work = eventually("a kill hits", WAIT_MAX, || {
            let mut all = list(&nodes[random.index(nodes.len())]);
            // The ROLLBACK after a kill is listed as a query.
            all.retain(|work| work["state"] != "ending" && work["kind"] != "query");
            let work = all.get(random.index(all.len().max(1)))?.clone();
            std::thread::sleep(Duration::from_micros(random.below(5_000)));
            let has_hit = kill(&nodes[random.index(nodes.len())], &work) == 200;
            missed += u64::from(!has_hit);
            has_hit.then_some(work)
        });
        killed.insert(work["id"].to_string(), work);
    }
    (killed, missed)
}

/// Returns how many rows have each number in a node's local database, as plain SQLite counts them.
fn stored(server: &Server) -> BTreeMap<u64, i64> {
    let file = server.temp_dir().join("copy.db");
    eventually("the node has the last write", WAIT_MAX, || {
        server
            .post("/db/query?level=none", &json!(["SELECT * FROM last"]))
            .is_success()
            .then_some(())
    });
    std::fs::write(&file, server.get("/db/backup?noleader").body).unwrap();
    database::assert_intact(&file);
    let copy = database::open(&file);
    let mut counts = copy.prepare("SELECT v, count(*) FROM t GROUP BY v").unwrap();
    let rows = counts.query_map([], |row| Ok((row.get::<_, i64>(0)?.unsigned_abs(), row.get(1)?)));
    rows.unwrap().map(Result::unwrap).collect()
}

#[test]
fn each_write_is_whole_or_absent_as_its_client_and_its_killer_were_told() {
    let (count, seed) = (environment_number("KILLS", 25), environment_number("KILL_SEED", 1));
    // A session that is orphaned by a change of leader must time out.
    let voter = |id| options().flags(&["-node-id", id, "-tx-idle-timeout=20s"]);
    let mut nodes = vec![voter("1").start()];
    nodes[0].execute(&SCHEMA);
    let join = nodes[0].raft().to_string();
    nodes.extend(["2", "3"].map(|id| voter(id).flags(&["-join", &join]).start()));
    let (nodes, is_over) = (&nodes, &AtomicBool::new(false));
    let (outcomes, (killed, missed)) = std::thread::scope(|scope| {
        let stop = StopOnDrop(is_over);
        let writer = |writer_id: u64| {
            scope.spawn(move || {
                let mut random = Random(seed * 100 + writer_id + 1);
                let numbers = (0..1_000_000)
                    .map(|turn| turn * WRITERS + writer_id)
                    .take_while(|_| !is_over.load(Ordering::Relaxed));
                numbers
                    .map(|number| (number, write(nodes, number, &mut random)))
                    .collect::<Vec<_>>()
            })
        };
        let writers: Vec<_> = (0..WRITERS).map(writer).collect();
        let kills = kill_many(nodes, count, Random(seed));
        drop(stop);
        (
            writers
                .into_iter()
                .flat_map(|handle| handle.join().unwrap())
                .collect::<BTreeMap<_, _>>(),
            kills,
        )
    });
    eventually("a last write", WAIT_MAX, || {
        nodes[0]
            .post("/db/execute", &json!(["CREATE TABLE IF NOT EXISTS last(v)"]))
            .is_success()
            .then_some(())
    });
    let rows = stored(&nodes[0]);
    assert!(nodes[1..].iter().all(|node| stored(node) == rows));
    assert!(rows.values().all(|count| *count == ROWS_PER_WRITE), "{rows:?}");
    for (number, outcome) in outcomes.iter().filter(|pair| *pair.1 != WriteOutcome::Unknown) {
        assert_eq!(
            rows.contains_key(number),
            *outcome == WriteOutcome::Written,
            "{number}: {outcome:?}"
        );
    }
    for work in killed.values() {
        let number = work["sql"].as_str().unwrap().split(' ').nth(4);
        assert!(number.is_none_or(|digits| !rows.contains_key(&digits.parse().unwrap())), "{work}");
    }
    let [written, ended, unsure] =
        [WriteOutcome::Written, WriteOutcome::Killed, WriteOutcome::Unknown]
            .map(|wanted| outcomes.values().filter(|outcome| **outcome == wanted).count());
    print_stderr(&format!(
        "{} kills, {missed} too late; clients: {written} written, {ended} killed, {unsure} other",
        killed.len()
    ));
    assert!((ended..=ended + unsure).contains(&killed.len()));
}
