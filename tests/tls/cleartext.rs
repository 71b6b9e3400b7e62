//! Tests that what arrives over HTTPS is not sent to another node unencrypted.

use serde_json::json;

use crate::client::program::quorlite_alone;
use crate::support::server::{Options, Server};
use crate::support::skipping::skip_if_missing;
use crate::tls::certificates::{Authority, text};
use crate::tls::tls_client::TestTlsClient;

/// Builds a node with HTTPS but without TLS between nodes. It advertises its Raft address in a
/// spelling of 127.0.0.1 that counts as another host.
fn node(authority: &Authority, tls_client: &TestTlsClient, more: &[&str]) -> Server {
    let mut server = Options::default().ready(tls_client.ready_probe()).build();
    let mut flags = authority.issue("node", |_| {}).flags("http");
    flags.extend(["-raft-adv-addr".to_owned(), format!("127.1:{}", server.raft().port())]);
    let flags: Vec<_> = flags.iter().map(String::as_str).chain(more.iter().copied()).collect();
    server.change_flags(&flags);
    server
}

#[test]
fn a_follower_redirects_to_the_leader_unless_cleartext_is_allowed() {
    let authority = Authority::new();
    let tls_client = TestTlsClient::new(&authority, None);
    let mut leader = node(&authority, &tls_client, &[]);
    leader.start();
    let join = leader.raft().to_string();
    let [follower, allowed] = ["-allow-cleartext=false", "-allow-cleartext"].map(|flag| {
        let mut server = node(&authority, &tls_client, &["-join", &join, "-raft-non-voter", flag]);
        server.start();
        server
    });
    let create = json!(["CREATE TABLE t(v)"]);
    for target in ["/db/execute", "/db/execute?queue", "/db/request", "/db/load"] {
        let answer = tls_client.post(&follower, target, &create);
        let location = format!("Location: https://{}{target}\r", leader.http());
        assert!(
            answer.status == 307 && format!("{}\r", answer.head).contains(&location),
            "{answer:?}"
        );
    }
    assert_eq!(tls_client.value(&leader, "SELECT count(*) FROM sqlite_schema"), 0);
    assert_eq!(tls_client.post(&allowed, "/db/execute", &create).status, 200);

    let (url, ca) = (format!("https://{}", follower.http()), text(&authority.path()));
    let backup = text(&authority.dir().join("backup.db"));
    for words in [
        &["backup", "-o", &backup][..],
        &["restore", "--yes", &backup],
        &["execute", "INSERT INTO t VALUES(1)"],
        &["query", "SELECT * FROM t"],
    ] {
        let words = [&["-H", &url, "--ca-cert", &ca], words].concat();
        quorlite_alone(authority.dir(), &words).run().expect();
    }
    if skip_if_missing("python3") {
        return;
    }
    let script = "import quorlite, sys\nc = quorlite.connect(sys.argv[1], ca_cert=sys.argv[2])\n\
                  c.execute('INSERT INTO t VALUES(2)')\n\
                  c.execute('INSERT INTO t VALUES(3)')\nc.commit()";
    let mut python = std::process::Command::new("python3");
    python.env("PYTHONPATH", concat!(env!("CARGO_MANIFEST_DIR"), "/src/python"));
    assert!(python.args(["-B", "-c", script, &url, &ca]).status().unwrap().success());
    assert_eq!(tls_client.value(&leader, "SELECT sum(v) FROM t"), 6);
}

#[test]
fn a_node_joins_unencrypted_only_if_the_stored_secret_allows_it() {
    let authority = Authority::new();
    let tls_client = TestTlsClient::new(&authority, None);
    for allow_cleartext in [true, false] {
        let mut leader = node(&authority, &tls_client, &[]);
        leader.start();
        let join = leader.raft().to_string();
        let target = json!({ "version": 1, "type": "s3", "interval": "1h", "sub": {
            "endpoint": format!("http://127.0.0.1:{}", crate::support::server::free_port()),
            "region": "r", "bucket": "b", "path": "p",
            "access_key_id": "id", "secret_access_key": "the key of the bucket",
        }});
        let request =
            json!({ "targets": [target], "force": true, "allow_cleartext": allow_cleartext });
        let added = tls_client.post(&leader, "/backups/targets", &request);
        assert_eq!(added.status, 200, "{}", String::from_utf8_lossy(&added.body));
        let flags = ["-join", &join, "-raft-non-voter", "-join-attempts", "1"];
        let mut joiner = node(&authority, &tls_client, &flags);
        assert_eq!(joiner.start_or_exit(), allow_cleartext);
        assert_eq!(joiner.log().contains("-allow-cleartext"), !allow_cleartext);
    }
}
