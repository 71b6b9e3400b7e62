//! Tests TLS between nodes, including nodes that must be rejected.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use rcgen::{CertificateParams, DnType, SanType, date_time_ymd};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::support::eventually;
use crate::support::server::{Server, free_port, run};
use crate::tls::certificates::{Authority, Identity, text};
use crate::tls::tls_client::{TestTlsClient, TlsResponse};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the flags for a node that presents `identity` on both listeners.
fn flags(authority: &Authority, identity: &Identity, more: &[&str]) -> Vec<String> {
    let mut flags = identity.flags("http");
    flags.extend(identity.flags("node"));
    flags.extend(["-node-ca-cert".to_owned(), text(&authority.path())]);
    flags.extend(more.iter().map(|&flag| flag.to_owned()));
    flags
}

/// Adds the flags to join `server`.
fn joining(server: &Server, mut flags: Vec<String>) -> Vec<String> {
    flags.extend(["-join".to_owned(), server.raft().to_string()]);
    flags.extend(["-join-interval", "200ms", "-join-attempts", "50"].map(str::to_owned));
    flags
}

/// Starts three nodes, of which the first is the leader.
fn cluster(authority: &Authority, tls_client: &TestTlsClient, more: &[&str]) -> [Server; 3] {
    let start = |name: &str, first: Option<&Server>| {
        let flags = flags(authority, &authority.issue(name, |_| {}), more);
        tls_client.start(&match first {
            None => flags,
            Some(first) => joining(first, flags),
        })
    };
    let first = start("n1", None);
    let (second, third) = (start("n2", Some(&first)), start("n3", Some(&first)));
    let nodes = [first, second, third];
    for node in &nodes {
        await_voters(tls_client, node, 3);
    }
    nodes
}

fn await_voters(tls_client: &TestTlsClient, node: &Server, count: usize) {
    eventually(&format!("{count} voters"), TIMEOUT, || {
        let listed = tls_client.get(node, "/nodes").json();
        let reachable = |node: &Value| node["reachable"] == true && node["voter"] == true;
        (listed.as_object()?.values().filter(|node| reachable(node)).count() == count).then_some(())
    });
}

fn is_success(answer: &TlsResponse) -> bool {
    answer.status == 200 && !String::from_utf8_lossy(&answer.body).contains("\"error\"")
}

fn fill(megabytes: u32) -> Value {
    let rows = megabytes * 16;
    json!([
        "CREATE TABLE IF NOT EXISTS t (x BLOB)",
        format!(
            "WITH RECURSIVE c(i) AS (VALUES(1) UNION ALL SELECT i+1 FROM c WHERE i<{rows}) \
             INSERT INTO t SELECT randomblob(65536) FROM c"
        ),
    ])
}

const SUM: &str = "SELECT count(*) || ' ' || sum(length(x)) FROM t";

const MUTUAL: [&str; 1] = ["-node-verify-client"];

#[test]
fn replication_forwarding_and_snapshots_work_over_tls() {
    let authority = Authority::new();
    let tls_client = TestTlsClient::new(&authority, None);
    let [first, second, third] = cluster(&authority, &tls_client, &MUTUAL);
    // Write through a follower and check every node.
    assert!(is_success(&tls_client.post(&second, "/db/execute?timeout=60s", &fill(10))));
    let expected = json!("160 10485760");
    for node in [&first, &second, &third] {
        tls_client.await_value(node, SUM, &expected);
    }
    // Back up through one follower and restore through the other.
    let backup = tls_client.get(&second, "/db/backup");
    assert!(
        backup.status == 200 && backup.body.starts_with(b"SQLite format 3\0"),
        "{}",
        backup.head
    );
    let served = backup.head.to_ascii_lowercase();
    assert!(served.contains(&format!("served-by: {}", first.raft())), "{served}");
    assert!(is_success(&tls_client.post(&second, "/db/execute", &json!(["DELETE FROM t"]))));
    let loaded =
        tls_client.request(third.http(), "POST", "/db/load?timeout=60s", &backup.body).unwrap();
    assert!(is_success(&loaded), "{loaded:?}");
    for node in [&first, &second, &third] {
        tls_client.await_value(node, SUM, &expected);
    }
    // Each node lists the others with https URLs and redirects clients to them.
    for node in [&first, &second, &third] {
        let nodes = tls_client.get(node, "/nodes").json();
        for member in nodes.as_object().unwrap().values() {
            let address = member["api_addr"].as_str().unwrap();
            assert!(address.starts_with("https://127.0.0.1:"), "{address}");
        }
    }
    let sent = tls_client.post(&third, "/db/execute?redirect", &json!(["SELECT 1"]));
    let location = format!("https://{}/db/execute?redirect", first.http());
    assert_eq!(sent.status, 301);
    assert!(sent.head.contains(&location), "{}", sent.head);
    // A late joiner gets a snapshot. 204 means that the load left nothing to checkpoint.
    assert!(matches!(tls_client.post(&first, "/snapshot", &json!({})).status, 200 | 204));
    let identity = authority.issue("n4", |_| {});
    let late = tls_client.start(&joining(&second, flags(&authority, &identity, &MUTUAL)));
    await_voters(&tls_client, &late, 4);
    tls_client.await_value(&late, SUM, &expected);
    let vars = tls_client.get(&first, "/debug/vars").json();
    assert!(vars["transport"]["snapshots_sent"].as_u64().unwrap() >= 1, "{vars}");
    for node in [&first, &second, &third, &late] {
        assert!(!node.log().contains("was not let in"), "{}", node.log());
    }
}

#[test]
fn a_new_leader_is_found_and_called_through_tls() {
    let authority = Authority::new();
    let tls_client = TestTlsClient::new(&authority, None);
    let [mut first, second, third] = cluster(&authority, &tls_client, &MUTUAL);
    assert!(is_success(&tls_client.post(&third, "/db/execute", &json!(["CREATE TABLE t (x)"]))));
    first.kill9();
    for (at, node) in [&second, &third].into_iter().enumerate() {
        let insert = json!([["INSERT INTO t VALUES(?)", at]]);
        eventually("a write through each of the others", TIMEOUT, || {
            is_success(&tls_client.post(node, "/db/execute", &insert)).then_some(())
        });
    }
    first.start();
    tls_client.await_value(&first, "SELECT count(DISTINCT x) FROM t", &json!(2));
}

#[test]
fn each_node_advertises_the_scheme_of_its_own_api() {
    let authority = Authority::new();
    let tls_client = TestTlsClient::new(&authority, None);
    let (n1, n2) = (authority.issue("n1", |_| {}), authority.issue("n2", |_| {}));
    let ca = ["-node-ca-cert".to_owned(), text(&authority.path())];
    let first = tls_client.start(&flags(&authority, &n1, &[]));
    // The second node serves its API over plain HTTP.
    let plain: Vec<String> = joining(&first, [n2.flags("node"), ca.to_vec()].concat());
    let plain: Vec<&str> = plain.iter().map(String::as_str).collect();
    let second = crate::support::server::Options::default().flags(&plain).start();
    await_voters(&tls_client, &first, 2);
    for nodes in [tls_client.get(&first, "/nodes").json(), second.get("/nodes").json()] {
        let address = |server: &Server| nodes[server.raft().to_string()]["api_addr"].clone();
        assert_eq!(address(&first), format!("https://{}", first.http()));
        assert_eq!(address(&second), format!("http://{}", second.http()));
    }
    let sent = second.get("/db/backup?redirect");
    let location = format!("https://{}/db/backup?redirect", first.http());
    assert_eq!((sent.status(), sent.head.header("Location")), (301, Some(location.as_str())));
}

/// Runs a node that must fail to join `server`, and returns its log.
fn fails_to_join(server: &Server, flags: &[String]) -> String {
    let dir = tempfile::tempdir().expect("a folder can be made");
    let [http, raft] = [free_port(), free_port()].map(|port| format!("127.0.0.1:{port}"));
    let mut arguments: Vec<&str> = flags.iter().map(String::as_str).collect();
    let to = server.raft().to_string();
    arguments.extend(["-http-addr", &http, "-raft-addr", &raft, "-join", &to]);
    arguments.extend(["-join-attempts", "2", "-join-interval", "100ms"]);
    let data = dir.path().join("data");
    arguments.push(data.to_str().expect("it is UTF-8"));
    let (status, _, log) = run(&arguments);
    assert_eq!(status, Some(70), "{log}");
    assert!(log.contains("failed to join cluster"), "{log}");
    log
}

#[test]
fn a_node_without_a_valid_certificate_cannot_join() {
    let (authority, other) = (Authority::new(), Authority::new());
    let tls_client = TestTlsClient::new(&authority, None);
    let more = ["-node-verify-client", "-node-verify-common-name", "member"];
    let member = authority.issue("member", |_| {});
    let first = tls_client.start(&flags(&authority, &member, &more));
    let none = fails_to_join(&first, &[]);
    assert!(
        none.contains("it speaks TLS, and this node does not (-node-cert, -node-key)"),
        "{none}"
    );
    let untrusted = other.issue("member", |_| {});
    // The joiner first trusts only its own CA, then skips verification.
    let log = fails_to_join(&first, &flags(&other, &untrusted, &more));
    assert!(log.contains("its certificate is of an unknown authority"), "{log}");
    let blind = [&more[..], &["-node-no-verify"]].concat();
    let log = fails_to_join(&first, &flags(&authority, &untrusted, &blind));
    assert!(log.contains("it refuses the certificate of this end"), "{log}");
    let expired = authority.issue("expired", |params| {
        params.distinguished_name.push(DnType::CommonName, "member");
        params.not_after = date_time_ymd(2020, 1, 1);
    });
    let log = fails_to_join(&first, &flags(&authority, &expired, &blind));
    assert!(log.contains("it refuses the certificate of this end"), "{log}");
    let wrong = authority.issue("guest", |_| {});
    let log = fails_to_join(&first, &flags(&authority, &wrong, &more));
    assert!(log.contains("it refuses the certificate of this end"), "{log}");
    // The existing node logs the rejection and keeps running.
    first.await_line("was not let in by TLS: ");
    assert_eq!(tls_client.get(&first, "/nodes").json().as_object().unwrap().len(), 1);
}

#[test]
fn a_node_with_tls_does_not_join_an_unencrypted_one() {
    let authority = Authority::new();
    let first = Server::fresh();
    let identity = authority.issue("n2", |_| {});
    let log = fails_to_join(&first, &flags(&authority, &identity, &[]));
    assert!(log.contains("it does not speak TLS"), "{log}");
    first.assert_responsive("a node that spoke TLS");
}

#[test]
fn the_server_name_of_nodes_is_verified_overridden_or_ignored() {
    let authority = Authority::new();
    let tls_client = TestTlsClient::new(&authority, None);
    let elsewhere = |params: &mut CertificateParams| {
        params.subject_alt_names = vec![SanType::DnsName("nodes.internal".try_into().unwrap())];
    };
    let start = |name: &str, first: Option<&Server>, more: &[&str]| {
        let (outer, inner) =
            (authority.issue(&format!("{name}-http"), |_| {}), authority.issue(name, elsewhere));
        let mut flags = [outer.flags("http"), inner.flags("node")].concat();
        flags.extend(["-node-ca-cert".to_owned(), text(&authority.path())]);
        flags.extend(more.iter().map(|&flag| flag.to_owned()));
        match first {
            None => (tls_client.start(&flags), flags),
            Some(first) => (tls_client.start(&joining(first, flags.clone())), flags),
        }
    };
    let name_flags = ["-node-verify-server-name", "nodes.internal"];
    let (first, mut flags) = start("n1", None, &name_flags);
    let (second, _) = start("n2", Some(&first), &name_flags);
    let (third, _) = start("n3", Some(&second), &["-node-no-verify"]);
    for node in [&first, &second, &third] {
        await_voters(&tls_client, node, 3);
    }
    flags.truncate(flags.len() - 2);
    let log = fails_to_join(&first, &flags);
    assert!(log.contains("its certificate is for another name"), "{log}");
    flags.extend(["-node-verify-server-name", "other.internal"].map(str::to_owned));
    let log = fails_to_join(&first, &flags);
    assert!(log.contains("its certificate is for another name"), "{log}");
}

#[test]
fn all_certificates_are_exchanged_while_the_cluster_runs() {
    let (old, new) = (Authority::new(), Authority::new());
    let tls_client = TestTlsClient::new(&old, None);
    let nodes = cluster(&old, &tls_client, &MUTUAL);
    assert!(is_success(&tls_client.post(&nodes[1], "/db/execute", &json!(["CREATE TABLE t (x)"]))));
    // First make all nodes trust both CAs, then switch them to certificates of the new CA.
    let both = [&old, &new].map(|authority| fs::read_to_string(authority.path()).unwrap()).concat();
    fs::write(old.path(), both).unwrap();
    nodes.iter().for_each(|node| node.signal(Signal::HUP));
    let await_lines = |count: usize| {
        for node in &nodes {
            eventually("the files are read again", TIMEOUT, || {
                (node.log().matches("were read again").count() >= count).then_some(())
            });
        }
    };
    await_lines(3);
    for name in ["n1", "n2", "n3"] {
        let fresh = new.issue(name, |_| {});
        fs::copy(&fresh.certificate, old.dir().join(format!("{name}.pem"))).unwrap();
        fs::copy(&fresh.key, old.dir().join(format!("{name}.key"))).unwrap();
    }
    nodes.iter().for_each(|node| node.signal(Signal::HUP));
    await_lines(6);
    fs::copy(new.path(), old.path()).unwrap();
    // A restarted node now trusts only the new CA, as all nodes eventually will.
    let [first, second, mut third] = nodes;
    third.kill9();
    let tls_client = TestTlsClient::new(&new, None);
    third.change_ready(tls_client.ready_probe());
    third.start();
    await_voters(&tls_client, &first, 3);
    assert!(is_success(&tls_client.post(
        &third,
        "/db/execute",
        &json!(["INSERT INTO t VALUES(1)"])
    )));
    for node in [&first, &second, &third] {
        tls_client.await_value(node, "SELECT count(*) FROM t", &json!(1));
    }
}

#[test]
fn garbage_on_the_raft_port_does_no_harm() {
    let authority = Authority::new();
    let tls_client = TestTlsClient::new(&authority, None);
    let [first, second, _third] = cluster(&authority, &tls_client, &MUTUAL);
    let mut stalled = Vec::new();
    for at in 0..100 {
        let mut stream = TcpStream::connect(first.raft()).unwrap();
        let noise: &[u8] = match at % 4 {
            0 => b"POST /node/info HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\n\r\n{}",
            1 => &[22, 3, 1, 2, 0, 1],
            2 => &[0xff; 500],
            _ => b"",
        };
        stream.write_all(noise).ok();
        stalled.push(stream);
    }
    let begin = Instant::now();
    assert!(is_success(&tls_client.post(&second, "/db/execute", &json!(["CREATE TABLE t (x)"]))));
    assert!(begin.elapsed() < Duration::from_secs(10), "{:?}", begin.elapsed());
    let mut plain = TcpStream::connect(first.raft()).unwrap();
    plain.write_all(b"GET /nodes HTTP/1.1\r\nHost: x\r\n\r\n").unwrap();
    let mut answer = String::new();
    plain.read_to_string(&mut answer).unwrap();
    assert!(answer.starts_with("HTTP/1.1 400 "), "{answer}");
    // The Raft port rejects a client without a certificate.
    tls_client
        .request(first.raft(), "POST", "/node/info", b"{}")
        .expect_err("it shows no certificate");
}
