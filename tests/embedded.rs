//! Tests a node that is embedded in the test's own process. A node changes the state of the whole
//! process, so this test binary has only one test.

use std::net::TcpListener;
use std::os::unix::net::UnixStream;

use quorlite::server::Server;

/// Returns the error with which `Server::start` rejects `arguments`.
fn start_error(arguments: &[String]) -> String {
    Server::start(arguments).err().expect("it is refused").to_string()
}

fn sql(server: &Server, statement: &str) -> String {
    let request = ureq::post(format!("{}/db/request", server.url()));
    let response = request.send(format!("[\"{statement}\"]")).expect("the node answers");
    response.into_body().read_to_string().expect("the answer is whole")
}

/// The mask of the signals that this process catches.
fn caught_signals() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").expect("Linux has it");
    let mask = status.lines().find_map(|line| line.strip_prefix("SigCgt:")).expect("it is there");
    u64::from_str_radix(mask.trim(), 16).expect("it is a number")
}

#[test]
fn a_program_starts_and_stops_a_node_and_no_flag_is_ignored() {
    let dir = tempfile::tempdir().unwrap();
    let [socket, data] = ["socket", "data"].map(|name| format!("{}/{name}", dir.path().display()));
    let free = [0, 1].map(|_| TcpListener::bind("127.0.0.1:0").unwrap());
    let [http, raft] = free.each_ref().map(|listener| listener.local_addr().unwrap().to_string());
    let with = |more: &[&str]| -> Vec<String> {
        let flags = ["-http-addr", &http, "-raft-addr", &raft, "-http-socket", &socket];
        // The budget includes the program's code, of which an unoptimised build has about 60 MB.
        [&flags, &["-memory-max", "96M"][..], more, &[&data]]
            .concat()
            .into_iter()
            .map(From::from)
            .collect()
    };
    assert!(start_error(&with(&["-version"])).contains("start no node"));
    assert!(start_error(&with(&["-raft-log-level", "DEBUG"])).contains("has no effect"));
    assert!(start_error(&with(&["-cpu-profile", "file"])).contains("has no effect"));
    assert!(start_error(&with(&["-memory-max", "1M"])).contains("needs at least"));
    assert!(start_error(&with(&[])).contains(&format!("listen on {http}")));
    drop(free);

    let server = Server::start(with(&[])).unwrap();
    assert_eq!(caught_signals() & (1 << (libc::SIGTERM - 1) | 1 << (libc::SIGINT - 1)), 0);
    UnixStream::connect(&socket).unwrap();
    assert!(!sql(&server, "CREATE TABLE t AS SELECT 'kept' a").contains("error"));
    let large = sql(&server, "SELECT length(randomblob(200000000))");
    assert!(large.contains("-memory-max"), "{large}");
    assert!(start_error(&with(&[])).contains("runs a node already"));
    server.stop().unwrap();

    assert!(start_error(&with(&["-memory-max", "128M"])).contains("applies to the whole process"));
    let server = Server::start(with(&[])).unwrap();
    assert!(sql(&server, "SELECT a FROM t").contains("kept"));
    drop(server);
    // Dropping has stopped the node, so another one can start.
    Server::start(with(&[])).unwrap().stop().unwrap();
}
