//! Tests every route with every permission and kind of credentials, on a leader, on a follower and
//! on the leader's Raft port.
//!
//! Each request has an invalid parameter, which the server checks after authorization. An
//! authorized caller gets 400 with a reason, any other gets a bare 401, and nothing is executed.
//! The `requests` module tests valid requests.

use std::net::SocketAddr;

use serde_json::json;

use super::cases::{
    CredentialsCase, FORWARDED, NEEDS, PERMISSIONS, Person, covers, credential_cases,
    invalid_credentials, people,
};
use super::{FREE_FAILURES, from_new_address, prepared, reload, root, user};
use crate::support::client::{Client, Reply};
use crate::support::golden::print_stderr;
use crate::support::server::Server;

/// A client that switches to a new source address before its failed logins are throttled.
struct RotatingClient {
    address: SocketAddr,
    prefix: &'static str,
    /// The proof of membership, which the Raft address requires.
    key: Option<String>,
    client: Client,
    guesses: usize,
    cases: usize,
}

impl RotatingClient {
    fn new(address: SocketAddr, prefix: &'static str) -> Self {
        Self { address, prefix, key: None, client: from_new_address(address), guesses: 0, cases: 0 }
    }

    fn send(&mut self, method: &str, path: &str, claim: &CredentialsCase) -> Reply {
        if self.guesses == FREE_FAILURES {
            self.client = from_new_address(self.address);
            self.guesses = 0;
        }
        let target = format!("{}{path}?timeout=never", self.prefix);
        let mut headers: Vec<(&str, &str)> =
            claim.headers.iter().map(|header| ("Authorization", header.as_str())).collect();
        headers.extend(self.key.as_deref().map(|key| ("x-quorlite-proof", key)));
        self.cases += 1;
        let reply = self.client.request(method, &target, &headers, b"");
        let reply = reply.unwrap_or_else(|error| panic!("{method} {path} {}: {error}", claim.what));
        self.guesses += usize::from(claim.is_guess && reply.status() == 401);
        reply
    }

    /// Asserts that the request is authorized exactly if `may` is true.
    fn expect(&mut self, method: &str, path: &str, claim: &CredentialsCase, may: bool) {
        let reply = self.send(method, path, claim);
        let is_known = NEEDS.iter().any(|row| (row.0, row.1) == (method, path));
        let wanted = if !may {
            401
        } else if is_known {
            400
        } else {
            405
        };
        let what = || format!("{method} {}{path}, {}: {}", self.prefix, claim.what, reply.text());
        assert_eq!(reply.status(), wanted, "{}", what());
        // The clients of Hrana read their errors from the body.
        let is_hrana = is_known && path.starts_with("/v") && method == "POST";
        if !may && !is_hrana {
            assert!(reply.body.is_empty(), "{}", what());
        }
        assert_eq!(reply.header("WWW-Authenticate"), "Basic realm=\"rqlite\"", "{}", what());
    }
}

/// Asserts that `NEEDS` matches the routes that the server reports.
fn assert_table_is_complete(server: &Server) {
    let table = server.get("/status?key=http.routes").json();
    let wanted: Vec<_> = NEEDS
        .iter()
        .map(
            |(method, path, needs)| json!({ "method": method, "path": path, "permissions": needs }),
        )
        .collect();
    let mut unlisted = table.as_array().expect("it is a table").clone();
    unlisted.retain(|row| !wanted.contains(row));
    assert!(unlisted.is_empty(), "routes without a row in the matrix: {unlisted:?}");
    assert_eq!(table.as_array().map(Vec::len), Some(wanted.len()), "rows without a route");
}

/// Returns a client for each listener that checks permissions independently.
fn listener_clients(leader: &Server, follower: &Server) -> impl Iterator<Item = RotatingClient> {
    let listeners = [(leader.http(), ""), (follower.http(), ""), (leader.raft(), "/forward")];
    // Each client connects only when its turn comes, because the server closes a silent connection.
    let key = super::member_proof(leader);
    listeners.into_iter().map(move |(address, prefix)| RotatingClient {
        key: (!prefix.is_empty()).then(|| key.clone()),
        ..RotatingClient::new(address, prefix)
    })
}

fn serves_path(client: &RotatingClient, path: &str) -> bool {
    client.prefix.is_empty() || FORWARDED.contains(&path)
}

/// Returns every route, plus an unsupported method for each path.
fn rows() -> Vec<(&'static str, &'static str, &'static [&'static str])> {
    let mut rows = NEEDS.to_vec();
    for (_, path, needs) in NEEDS {
        if !rows.iter().any(|row| (row.0, row.1) == ("PUT", path)) {
            rows.push(("PUT", path, needs));
        }
    }
    rows
}

#[test]
fn every_route_requires_its_permission_on_every_listener() {
    let people = people();
    let mut entries: Vec<_> = people.iter().map(Person::entry).collect();
    entries.push(root());
    let (mut leader, leader_file) = prepared(&entries, &["-node-id", "1"]);
    leader.start();
    let join = leader.raft().to_string();
    let flags = ["-node-id", "2", "-join", &join, "-join-as", "root"];
    let (mut follower, follower_file) = prepared(&entries, &flags);
    follower.start();
    assert_table_is_complete(&leader);
    assert_table_is_complete(&follower);

    let mut cases = 0;
    for mut client in listener_clients(&leader, &follower) {
        for (method, path, needs) in rows() {
            if !serves_path(&client, path) {
                continue;
            }
            for person in &people {
                for claim in credential_cases(person) {
                    let may = needs.is_empty() || claim.is_right && person.may(needs, &[]);
                    client.expect(method, path, &claim, may);
                }
            }
            for claim in invalid_credentials() {
                client.expect(method, path, &claim, needs.is_empty());
            }
        }
        cases += client.cases;
    }
    cases += check_wildcard_user(&leader, &leader_file, &follower, &follower_file);
    print_stderr(&format!("authorization matrix: {cases} cases, all as they should be"));
    assert!(cases > 10_000, "{cases}");
}

/// Repeats the matrix with each permission in turn granted to `*`, which stands for every caller.
/// Returns the number of cases.
fn check_wildcard_user(
    leader: &Server,
    leader_file: &std::path::Path,
    follower: &Server,
    follower_file: &std::path::Path,
) -> usize {
    let people = people();
    let mut cases = 0;
    for (number, granted) in PERMISSIONS.iter().enumerate() {
        let mut entries: Vec<_> = people.iter().map(Person::entry).collect();
        entries.extend([root(), user("*", "ignored", &[granted])]);
        reload(leader, leader_file, &entries, number);
        reload(follower, follower_file, &entries, number);
        for mut client in listener_clients(leader, follower) {
            let routes: Vec<_> = NEEDS.iter().filter(|row| serves_path(&client, row.1)).collect();
            for (method, path, needs) in routes {
                // A user's own permission combines with the one granted to `*`.
                for person in people.iter().filter(|person| person.name.starts_with("only ")) {
                    let claim = &credential_cases(person)[0];
                    client.expect(method, path, claim, person.may(needs, &[granted]));
                }
                for claim in
                    credential_cases(&people[0]).iter().skip(2).chain(&invalid_credentials())
                {
                    // A wrong login is refused even if the request needs none.
                    let is_anonymous = claim.headers.is_empty();
                    let may = needs.is_empty() || is_anonymous && covers(&[granted], needs);
                    client.expect(method, path, claim, may);
                }
            }
            cases += client.cases;
        }
    }
    cases
}
