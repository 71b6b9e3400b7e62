//! Tests the discovery modes `etcd-kv` and `consul-kv`. A mock stands in for Consul if Consul is
//! not installed.

use std::fs;
use std::io::Read as _;
use std::sync::{Arc, Mutex};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quorlite::common::{http, os};
use serde_json::{Value, json};

use super::{ExternalServer, WAIT_MAX, await_all, command, is_installed, spawned, status};
use crate::support::eventually;
use crate::support::server::{Options, Server, free_port};

/// Checks that nodes form a cluster through a key-value store, find each other at new addresses,
/// and restart without the store. `serve` starts the store, and `stop` stops it.
fn scenario<T>(mode: &str, config: &Value, serve: impl FnOnce() -> T, stop: impl FnOnce(T)) {
    let config = config.to_string();
    let flags = ["-disco-mode", mode, "-disco-config", &config];
    let mut nodes: Vec<_> = (0..3).map(|_| spawned(Options::default().flags(&flags))).collect();
    nodes.push(spawned(Options::default().flags(&flags).flags(&["-raft-non-voter"])));
    nodes.iter().for_each(|node| node.await_line("cannot read the key"));
    let store = serve();
    await_all(&nodes, 3);
    assert_eq!(status(nodes[0].http()).expect("it runs")["disco"]["mode"], mode, "in /status");
    assert!(!nodes[3].log().contains("creates it"), "a replica never founds");

    nodes.iter_mut().for_each(Server::kill9);
    for node in &mut nodes {
        let moved = format!("127.0.0.1:{}", free_port());
        node.change_flags(&[&flags[..], &["-raft-addr", &moved]].concat());
        node.spawn();
    }
    await_all(&nodes, 3);

    stop(store);
    nodes.iter_mut().for_each(Server::kill9);
    nodes.iter_mut().for_each(Server::spawn);
    await_all(&nodes, 3);
}

#[test]
#[ignore = "long: scripts/check --all runs it"]
fn nodes_meet_in_etcd_with_tls_and_a_user() {
    if !is_installed("etcd") || !is_installed("etcdctl") {
        return;
    }
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path().display();
    let identity = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    fs::write(temp.path().join("cert"), identity.cert.pem()).unwrap();
    fs::write(temp.path().join("key"), identity.signing_key.serialize_pem()).unwrap();
    let [dead, clients, peers] = [(); 3].map(|()| format!("127.0.0.1:{}", free_port()));
    let config = json!({
        "endpoints": [dead, clients],
        "dial-timeout": 0,
        "dial-keep-alive-time": 900_000,
        "username": "root",
        "password": "pw",
        "tls_config": { "ca_pem": STANDARD.encode(identity.cert.pem()) },
    });
    let serve = || {
        let etcd = ExternalServer::start(&format!(
            "etcd --data-dir {dir}/data --bcrypt-cost 4 --listen-peer-urls http://{peers} \
             --listen-client-urls https://{clients} --advertise-client-urls https://{clients} \
             --cert-file {dir}/cert --key-file {dir}/key"
        ));
        let etcdctl = format!("etcdctl --endpoints https://{clients} --cacert {dir}/cert");
        let run = |line| command(&format!("{etcdctl} {line}")).status().unwrap().success();
        eventually("etcd demands a password", WAIT_MAX, || {
            run("user add root:pw");
            run("--user root:pw auth enable").then_some(())
        });
        etcd
    };
    scenario("etcd-kv", &config, serve, drop);
}

/// A mock of Consul's key-value API. Holds the revision and the value of its only key.
#[derive(Default)]
struct Mock(Mutex<(u64, Vec<u8>)>);

impl http::Handler for Mock {
    fn answer(&self, request: &mut http::Request<'_>) -> http::Reply {
        let mut body = Vec::new();
        let is_whole = request.body.read_to_end(&mut body).is_ok();
        let (revision, value) = &mut *os::lock(&self.0);
        let (status, answer) = match request.method {
            _ if !is_whole || request.path != "/v1/kv/rqlite/leader" => (400, Value::Null),
            http::Method::Get if *revision == 0 => (404, Value::Null),
            http::Method::Get => {
                (200, json!([{ "ModifyIndex": revision, "Value": STANDARD.encode(value) }]))
            }
            _ if request.query == format!("cas={revision}") => {
                (*revision, *value) = (*revision + 1, body);
                // Fail the first response, so that the founding node does not learn that its write
                // won.
                (if *revision == 1 { 500 } else { 200 }, json!(true))
            }
            _ => (200, json!(false)),
        };
        let content = http::Content::Bytes(answer.to_string().into_bytes());
        http::Reply { status, headers: Vec::new(), content }
    }
}

#[test]
#[ignore = "long: scripts/check --all runs it"]
fn nodes_meet_in_consul() {
    let [port, server, gossip] = [(); 3].map(|()| free_port());
    let address = format!("127.0.0.1:{port}");
    let config = json!({ "address": address });
    if command("consul --help").status().is_ok() {
        let line = format!(
            "consul agent -dev -bind 127.0.0.1 -hcl disable_update_check=true -http-port {port} \
             -server-port {server} -serf-lan-port {gossip} -serf-wan-port -1 -dns-port -1 \
             -grpc-port -1"
        );
        return scenario("consul-kv", &config, || ExternalServer::start(&line), drop);
    }
    let serve = || {
        let listener = http::Listener::bind(&address, http::Limits::default()).unwrap();
        listener.start("consul", Arc::new(Mock::default())).unwrap()
    };
    scenario("consul-kv", &config, serve, |mock| mock.shutdown(std::time::Duration::ZERO));
}
