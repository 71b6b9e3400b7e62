//! Tests sessions and their protocol, Hrana (libSQL's HTTP protocol), on one node. A session is the
//! equivalent of one SQLite connection.

#[cfg(test)]
mod cursors;
#[cfg(test)]
mod differential;
mod limits;
mod migrations;
mod protocol;
#[cfg(test)]
mod rollbacks;
mod transactions;

use std::time::Duration;

use serde_json::Value;

use crate::support::eventually;
use crate::support::hrana::Stream;
use crate::support::server::{Options, Server};

/// Only a failing test waits this long.
const WAIT_MAX: Duration = Duration::from_secs(120);

/// Flags that disable the transaction timeouts, so that a slow machine cannot end a transaction.
const NO_TX_TIMEOUTS: [&str; 4] = ["-tx-blocking-idle-timeout", "0", "-tx-blocking-timeout", "0"];

/// Starts a server with three rows in the table `orders`, and opens a session. `flags` override
/// `NO_TX_TIMEOUTS`.
fn start_shop(flags: &[&str]) -> (Server, Stream) {
    let server = Options::default().flags(&[&NO_TX_TIMEOUTS, flags].concat()).start();
    server.execute(&[
        "CREATE TABLE orders(id INTEGER PRIMARY KEY, item Text UNIQUE)",
        "INSERT INTO orders(item) VALUES('a'), ('b'), ('c')",
    ]);
    let stream = Stream::to(server.http());
    (server, stream)
}

fn orders(server: &Server) -> Value {
    server.value("SELECT count(*) FROM orders")
}

fn sessions(server: &Server) -> Value {
    server.get("/status?key=sessions").json()
}

fn await_waiting(server: &Server, count: u64) {
    eventually("the writes wait", WAIT_MAX, || {
        (sessions(server)["writer"]["waiting"] == count).then_some(())
    });
}
