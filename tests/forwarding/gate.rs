//! Tests the leader's side of forwarding: the `Gate` on a real node's Raft listener, which passes
//! forwarded client requests to the API and all other requests to the Raft handler.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorlite::api::forward::{ForwardOptions, Forwarder, Gate, Lookup, Outgoing, Upload};
use quorlite::api::{self, QueueSettings, QueueThread};
use quorlite::common::http::{Content, Handler, Limits, Listener, Method, Reply, Request, Server};
use quorlite::engine::export::snapshot;
use quorlite::node::{self, Node};

use crate::forwarding::support::{expect_response, leader_at, options};

/// A stub for the Raft message handler.
struct Messages;

impl Handler for Messages {
    fn answer(&self, request: &mut Request<'_>) -> Reply {
        let body = format!("message at {}", request.path).into_bytes();
        Reply { status: 200, headers: Vec::new(), content: Content::Bytes(body) }
    }
}

/// The leader of a single-node cluster, with its Raft listener.
struct RealLeader {
    _server: Server,
    queue: QueueThread,
    node: Node,
    raft: SocketAddr,
}

impl RealLeader {
    fn start(directory: &Path) -> Self {
        let node = Node::start(&node::Settings {
            directory: directory.to_owned(),
            id: Some("1".to_owned()),
            raft_address: "127.0.0.1:4002".to_owned(),
            http_address: "127.0.0.1:4001".to_owned(),
            foreign_keys: false,
            readers_max: 0,
            checkpoint_entries: 1000,
            checkpoint_wal_bytes: 0,
            checkpoint_interval: Duration::from_secs(60),
            election_timeout: Duration::from_millis(200),
            vacuum_interval: Duration::ZERO,
            optimize_interval: Duration::ZERO,
            backups_max: 16,
            restores: false,
            backup_limits: snapshot::Limits {
                wal_bytes_max: 1 << 30,
                age_max: Duration::from_secs(60),
                free_bytes_min: 0,
            },
            scrub: node::ScrubSettings::default(),
            disk: node::DiskLimits::default(),
            cluster: node::ClusterSettings {
                join: Vec::new(),
                join_attempts: 1,
                join_interval: Duration::from_secs(1),
                bootstrap_expect: 0,
                is_voter: true,
                connect_timeout: Duration::from_secs(1),
                ..node::ClusterSettings::default()
            },
        })
        .expect("the test can go on");
        let settings = api::Settings {
            http_address: "127.0.0.1:4001".to_owned(),
            http_bind_address: "127.0.0.1:4001".to_owned(),
            tls: None,
            caller: None,
            allow_origin: None,
            hosts: api::Hosts::default(),
            apply_timeout: Duration::from_secs(10),
            queue: QueueSettings {
                capacity: 16,
                batch_size: 4,
                timeout: Duration::from_secs(1),
                transaction: false,
            },
            secret: None,
            limits: api::Limits::default(),
            users: None,
            store: std::collections::BTreeMap::new(),
            backups: None,
        };
        let listener =
            Listener::bind("127.0.0.1:0", Limits::default()).expect("the test can go on");
        let raft = listener.local_address();
        let (api, queue) =
            api::start(node.handle(), listener.tally(), settings).expect("the test can go on");
        let gate = Gate::new(Arc::new(api), Arc::new(Messages));
        let server = listener.start("raft", Arc::new(gate)).expect("the test can go on");
        Self { _server: server, queue, node, raft }
    }

    fn stop(self) {
        self.queue.stop();
        self.node.stop();
    }
}

/// Forwards a request to the node and returns the response's status, headers and body.
fn forward(
    leader: &RealLeader,
    method: &Method,
    target: (&str, &str),
    upload: Upload<'_>,
) -> (u16, Vec<(String, String)>, String) {
    let outgoing = Outgoing { method, path: target.0, query: target.1, headers: &[] };
    let is_transfer = matches!(upload, Upload::Stream(_));
    let options = ForwardOptions { is_transfer, ..options(Duration::from_secs(10)) };
    let find = || Lookup::There(leader_at(&leader.raft.to_string()));
    expect_response(Forwarder::default().pass_on(outgoing, upload, &options, &find))
}

#[test]
fn a_leader_serves_forwardable_routes_and_rejects_all_others() {
    let directory = tempfile::tempdir().unwrap();
    let leader = RealLeader::start(directory.path());
    let post =
        |target, body: &[u8]| forward(&leader, &Method::Post, target, Upload::Bytes(body, None));
    let get = |target| forward(&leader, &Method::Get, target, Upload::Bytes(&[], None));

    let (status, headers, body) =
        post(("/db/execute", ""), b"[\"CREATE TABLE t(a)\", \"INSERT INTO t VALUES(1)\"]");
    assert_eq!(
        (status, body.as_str()),
        (200, "{\"results\":[{},{\"last_insert_id\":1,\"rows_affected\":1}]}")
    );
    let served_by = ("X-RQLITE-SERVED-BY".to_owned(), leader.raft.to_string());
    assert!(headers.contains(&served_by), "{headers:?}");
    let (_, _, body) = get(("/db/query", "q=SELECT+a+FROM+t&level=strong"));
    assert!(body.contains("[[1]]"), "{body}");

    // A script is streamed, and a backup comes back with its length.
    let mut script: &[u8] = b"INSERT INTO t VALUES(2); INSERT INTO t VALUES(3);";
    let upload = Upload::Stream(&mut script);
    let (status, _, body) = forward(&leader, &Method::Post, ("/db/load", ""), upload);
    assert_eq!(
        (status, body.as_str()),
        (200, "{\"results\":[{\"last_insert_id\":3,\"rows_affected\":1}]}")
    );
    let (_, _, dump) = get(("/db/backup", "fmt=sql"));
    assert!(dump.contains("INSERT INTO \"t\" VALUES(3);"), "{dump}");

    let remove =
        forward(&leader, &Method::Delete, ("/remove", ""), Upload::Bytes(b"{\"id\":\"9\"}", None));
    assert_eq!(remove.0, 200);
    assert_eq!(post(("/leader", ""), b"").2, "stepdown: cannot find peer\n");

    // Other paths are rejected.
    for path in ["/status", "/boot", "/snapshot", "/db/sql", "/nodes", "/forward/db/query", "/x"] {
        assert_eq!(get((path, "")).0, 404, "{path}");
    }
    assert!(get(("/db/query", "q=SELECT+count(*)+FROM+t")).2.contains("[[3]]"));

    let mut client = crate::support::client::Client::connect(leader.raft).unwrap();
    let message = client.request("POST", "/raft/now", &[], b"x").unwrap();
    assert_eq!(message.text(), "message at /raft/now");
    let message = client.request("GET", "/forwardx/db/query", &[], b"").unwrap();
    assert_eq!(message.text(), "message at /forwardx/db/query");
    leader.stop();
}

#[test]
fn queued_requests_with_different_credentials_form_separate_batches() {
    let directory = tempfile::tempdir().unwrap();
    let leader = RealLeader::start(directory.path());
    let mut client = crate::support::client::Client::connect(leader.raft).unwrap();
    let mut post = |target: &str, login: &str, body: &str| {
        let headers = [("Authorization", login)];
        let path = format!("/forward/db/execute?{target}");
        let reply = client.request("POST", &path, &headers, body.as_bytes()).unwrap();
        assert_eq!(reply.status(), 200, "{}", reply.text());
        reply.json()["raft_index"].as_u64()
    };
    let before = post("raft_index", "a", "[\"CREATE TABLE t(a)\"]").unwrap();
    for login in ["a", "a", "b"] {
        post("queue", login, "[\"INSERT INTO t VALUES(1)\"]");
    }
    post("queue&wait", "b", "[\"INSERT INTO t VALUES(1)\"]");
    let after = post("raft_index", "a", "[\"DELETE FROM t\"]").unwrap();
    assert_eq!(after - before, 3, "two batches, and the request that asks");
    leader.stop();
}
