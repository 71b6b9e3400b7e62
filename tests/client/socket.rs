//! Tests of `-http-socket`, which serves the API on a Unix socket. `cluster/recipes.rs` tests a
//! socket user whose requests a follower forwards to the leader.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use rustix::process::Signal;

use crate::client::program::quorlite_alone;
use crate::support::server::{Options, Server};

fn with_socket(path: &str, more: &[&str]) -> Server {
    Options::default().flags(&[&["-http-socket", path], more].concat()).build()
}

#[test]
fn a_stale_socket_is_replaced_and_nothing_else() {
    let home = tempfile::tempdir().unwrap();
    let path = home.path().join("api.sock");
    let name = path.to_str().unwrap();
    let refuses = |more: &[&str], reason: &str| {
        let mut other = with_socket(name, more);
        assert!(!other.start_or_exit() && other.log().contains(reason), "{}", other.log());
    };
    let mut server = with_socket(name, &["-http-socket-mode", "606"]);
    server.start();
    server.kill9();
    server.start();
    assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o606);
    refuses(&[], "another program listens there");
    let client = |words: &[&str]| {
        quorlite_alone(home.path(), words)
            .environment("QUORLITE_HOST", name)
            .environment("http_proxy", "http://127.0.0.1:1")
            .run()
    };
    client(&["execute", "CREATE TABLE t AS SELECT randomblob(3000000) AS a"]).expect();
    client(&["backup", "-o", "copy.db"]).expect();
    client(&["restore", "--yes", "copy.db"]).expect();
    assert_eq!(
        client(&["-H", "./api.sock", "query", "-f", "list", "SELECT length(a) FROM t"]).expect(),
        "3000000\n"
    );
    assert!(server.terminate(Signal::TERM).success() && !path.exists());
    client(&["tables"]).fails(3, name);
    refuses(&["-http-socket-mode", "rw"], "octal");
    refuses(&["-http-socket-user", "app"], "needs -auth");
    fs::write(&path, "precious").unwrap();
    refuses(&[], "is not a socket");
}
