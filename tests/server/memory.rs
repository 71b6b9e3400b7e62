//! With little memory, the node rejects oversized requests and stays up.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::support::golden::say;
use crate::support::server::{Options, Server};
use crate::support::{Random, eventually};

/// An address space limit of a few times an idle server's usage.
const ADDRESS_SPACE: &str = "--as=400000000";

fn small(flags: &[&str]) -> Server {
    Options::default().starter(&["prlimit", ADDRESS_SPACE]).flags(flags).start()
}

fn insert(bytes: usize) -> Value {
    json!([["INSERT INTO t VALUES(?)", "x".repeat(bytes)]])
}

#[test]
fn what_is_held_is_bounded_by_bytes_and_by_statements() {
    let server = Options::default().flags(&["-http-max-bodies", "1M"]).start();
    server.execute(&["CREATE TABLE t(a)"]);
    let refused = server.post("/db/execute", &insert(1_100_000));
    assert_eq!(refused.status(), 413, "{}", refused.text());
    assert!(refused.text().contains("exceeds 1048576 bytes"), "{}", refused.text());
    let many = format!("[{}\"SELECT 1\"]", "\"SELECT 1\",".repeat(30_000));
    let refused = server.post_bytes("/db/execute", many.as_bytes());
    assert_eq!(refused.status(), 503, "{}", refused.text());
    assert!(refused.text().contains("-http-max-bodies"), "{}", refused.text());
    let taken = server.post("/db/execute", &insert(1_000_000));
    assert!(taken.text().contains("rows_affected"), "{}", taken.text());
}

#[test]
#[ignore = "long: scripts/check --all runs it"]
fn a_crowd_of_large_requests_ends_no_node() {
    let server = small(&[]);
    server.execute(&["CREATE TABLE t(a)"]);
    let seen: Vec<BTreeMap<u16, u32>> = std::thread::scope(|scope| {
        let client = |seed: u64| {
            let server = &server;
            scope.spawn(move || {
                let (mut random, mut seen) = (Random(seed), BTreeMap::new());
                for _ in 0..15 {
                    let target = ["/db/execute", "/db/execute?queue", "/db/query?level=strong"]
                        [usize::try_from(random.below(3)).expect("it is small")];
                    let bytes = usize::try_from(random.below(12_000_000)).expect("it fits");
                    let body = insert(bytes).to_string();
                    // The server may reject the request and close the connection early.
                    let reply = server.client().request("POST", target, &[], body.as_bytes());
                    let status = reply.map_or(0, |reply| reply.status());
                    *seen.entry(status).or_default() += 1;
                }
                seen
            })
        };
        let clients: Vec<_> = (0..12).map(client).collect();
        clients.into_iter().map(|client| client.join().expect("no panic")).collect()
    });
    let mut all = BTreeMap::<u16, u32>::new();
    for (status, count) in seen.into_iter().flatten() {
        *all.entry(status).or_default() += count;
    }
    say(&format!("12 clients with up to 12 MB each in 400 MB of address space: {all:?}"));
    assert!(all.keys().all(|status| [0, 200, 503].contains(status)), "{all:?}");
    assert!(all.get(&200).is_some_and(|done| *done > 10), "{all:?}");
    eventually("nothing is held any more", std::time::Duration::from_secs(30), || {
        server.post("/db/execute", &insert(20_000_000)).is_success().then_some(())
    });
}
