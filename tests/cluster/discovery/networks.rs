//! Tests the discovery modes `dns`, `dns-srv` and `lan`, with each node in a network namespace.

use std::fs;

use super::{ExternalServer, await_cluster, is_installed, spawned, status};
use crate::cluster::namespaces::Namespaces;
use crate::support::server::{Options, Server};

/// Returns the options to run a node in a namespace, with its name server in the first namespace.
fn options_in_namespace(namespaces: &Namespaces, host: usize, dir: &str, flags: &str) -> Options {
    let file = format!("{dir}/resolv{host}");
    if !fs::exists(&file).expect("the folder is ours") {
        let text = format!("nameserver {}\nsearch test\n", namespaces.address(1));
        fs::write(&file, text).expect("the folder is ours");
    }
    let prefix = namespaces.prefix(host);
    let mut starter: Vec<&str> = prefix.iter().map(String::as_str).collect();
    // `ip netns exec` gives the command its own mount namespace, so this mount stays private.
    starter.extend(["sh", "-c", r#"mount --bind "$0" /etc/resolv.conf && exec "$@""#, &file]);
    Options::default().starter(&starter).flags(&flags.split_whitespace().collect::<Vec<_>>())
}

#[test]
#[ignore = "long: scripts/check --all runs it"]
fn nodes_wait_for_their_names_and_find_each_other() {
    let Some(namespaces) = Namespaces::make(4).filter(|_| is_installed("dnsmasq")) else { return };
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path().to_str().unwrap();
    let start = |host: usize, port: u16, flags: &str| {
        let flags = format!(
            "-http-addr 0.0.0.0:{port}1 -raft-addr 0.0.0.0:{port}2 -raft-adv-addr n{host}.test:{port}2 {flags}"
        );
        spawned(options_in_namespace(&namespaces, host, dir, &flags))
    };
    let mut dnsmasq = namespaces.prefix(1).join(" ");
    dnsmasq += " dnsmasq --no-daemon --conf-file=/dev/null --no-resolv --no-hosts --local=/test/";
    let mut nodes = vec![start(4, 500, "-disco-mode dns-srv -raft-non-voter")];
    for host in 1..=3 {
        nodes.push(start(host, 400, "-disco-mode dns -bootstrap-expect 3"));
        nodes.push(start(host, 500, "-disco-mode dns-srv -bootstrap-expect 3"));
    }
    // These names make the DNS response too long for a UDP datagram.
    let long = format!("{}.", "x".repeat(60)).repeat(3);
    for host in 1..=4 {
        let (ip, target) = (namespaces.address(host), format!("{long}n{host}.test"));
        dnsmasq += &format!(" --host-record=n{host}.test,rqlite.test,{target},{ip}");
        dnsmasq += &format!(" --srv-host=_rqlite._tcp.rqlite.test,{target},5002");
    }
    nodes.iter().for_each(|node| node.await_line("cannot look up"));
    let _server = ExternalServer::start(&dnsmasq);
    await_cluster(&[1, 2, 3].map(|host| namespaces.socket(host, 4001)), 3);
    await_cluster(&[1, 2, 3, 4].map(|host| namespaces.socket(host, 5001)), 3);
    let shown = status(namespaces.socket(4, 5001)).unwrap()["disco"].take();
    assert_eq!(shown["mode"], "dns-srv");
    assert_eq!(shown["last_addresses"].as_array().unwrap().len(), 4);
}

#[test]
#[ignore = "long: scripts/check --all runs it"]
fn nodes_with_identical_flags_find_each_other_after_address_changes() {
    let Some(namespaces) = Namespaces::make(6) else { return };
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path().to_str().unwrap();
    fs::write(temp.path().join("ours"), "the secret of the cluster").unwrap();
    fs::write(temp.path().join("theirs"), "the secret of a stranger").unwrap();
    let options = |host, secret: &str| {
        let flags = "-http-addr 0.0.0.0:4001 -raft-addr 0.0.0.0:4002 -disco-mode lan";
        options_in_namespace(
            &namespaces,
            host,
            dir,
            &format!("{flags} -cluster-secret {dir}/{secret}"),
        )
    };
    let stranger = spawned(options(1, "theirs").flags(&["-http-addr=:5001", "-raft-addr=:5002"]));
    stranger.await_line("1 of 3 nodes are here");
    // The nodes first all get new addresses, and then swap addresses with each other.
    for hosts in [[1, 2, 3], [4, 5, 6], [5, 6, 4]] {
        let disks = ["a", "b", "c"].map(|name| temp.path().join(name));
        let start =
            |(host, disk): (_, &std::path::PathBuf)| spawned(options(host, "ours").directory(disk));
        let _nodes: Vec<Server> = hosts.into_iter().zip(&disks).map(start).collect();
        await_cluster(&hosts.map(|host| namespaces.socket(host, 4001)), 3);
        let seen = status(namespaces.socket(1, 5001)).unwrap()["disco"]["last_addresses"].take();
        assert_eq!(seen, serde_json::json!([namespaces.socket(1, 5002).to_string()]));
    }
}
