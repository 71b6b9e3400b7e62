//! Tests the HTTPS setup of `init` with third-party clients: additional host names, the operator's
//! own certificate, and `lan-ca.pem`, a CA certificate that is valid only for private names.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::{SetupNode, TIMEOUT, expect_success, run_command, start_founder};
use crate::support::eventually;
use crate::support::skipping::skip_if_missing;

const CURL: &str =
    r#"curl -sS --noproxy '*' --cacert "$1" --connect-to "::127.0.0.1:$3" "https://$2/""#;

/// Shell commands that trust the CA file `$1`, and expect the host name `$2` at the local port
/// `$3`.
const CLIENTS: [&str; 4] = [
    CURL,
    r#"openssl s_client -verify_return_error -x509_strict -CAfile "$1" -servername "$2" \
        -verify_hostname "$2" -connect "127.0.0.1:$3""#,
    r#"python3 -c 'import socket, ssl, sys
_, file, name, port = sys.argv
plain = socket.create_connection(("127.0.0.1", int(port)))
ssl.create_default_context(cafile=file).wrap_socket(plain, server_hostname=name)' "$@""#,
    r#"NODE_EXTRA_CA_CERTS="$1" node -e 'const [, , servername, port] = process.argv;
require("tls").connect({ host: "127.0.0.1", port, servername }, () => process.exit())' "$@""#,
];

fn accepts(client: &str, trusted: &Path, name: &str, node: &SetupNode) -> bool {
    let (_, port) = node.http.split_once(':').unwrap();
    let mut shell = Command::new("sh");
    shell.args(["-c", client, "sh"]).arg(trusted).args([name, port]);
    shell.output().unwrap().status.success()
}

/// Writes a self-signed certificate, followed by its key.
pub(super) fn own_certificate(node: &SetupNode) -> PathBuf {
    let names = ["db.example.com", "localhost", "127.0.0.1"].map(str::to_owned);
    let generated = rcgen::generate_simple_self_signed(names).unwrap();
    let path = node.temp_dir.path().join("own.pem");
    fs::write(&path, generated.cert.pem() + &generated.signing_key.serialize_pem()).unwrap();
    path
}

#[test]
fn the_lan_ca_covers_private_names_added_later_and_no_others() {
    if ["curl", "openssl", "python3", "node"].into_iter().any(skip_if_missing) {
        return;
    }
    let (first, token) = start_founder();
    let [full_ca, lan_ca] =
        ["setup/ca.pem", "setup/lan-ca.pem"].map(|name| first.data().join(name));
    let mut second = SetupNode::new();
    let names = "Box2.lan:4001,box2,www.example.com,192.0.2.7";
    expect_success(run_command(&mut second.set_up("join", &["-http-allow-host", names, &token])));
    second.start();
    let verdicts = |client, name| [&full_ca, &lan_ca].map(|ca| accepts(client, ca, name, &second));
    for client in CLIENTS {
        assert_eq!(verdicts(client, "box2.lan"), [true, true], "{client}");
        assert_eq!(verdicts(client, "www.example.com"), [true, false], "{client}");
    }
    assert_eq!(["box2", "192.0.2.7"].map(|name| verdicts(CURL, name)), [[true, false]; 2]);
    let login = format!("admin:{}", first.read("setup/admin.password").trim());
    for (host, is_trusted) in [("localhost", true), ("127.0.0.1", false)] {
        let (host, file) = (second.http.replace("127.0.0.1", host), lan_ca.to_str().unwrap());
        let (code, _, err) =
            second.try_client(&["nodes", "-s", "https", "-H", &host, "-c", file, "-u", &login]);
        assert_eq!(code == Some(0), is_trusted, "{err}");
    }

    // A data directory from release 0.4.0 has neither of these files.
    for name in ["setup/lan-ca.pem", "setup/lan.pem"] {
        fs::remove_file(second.data().join(name)).unwrap();
    }
    expect_success(run_command(&mut second.server(&["init", "-http-allow-host", "db.home.arpa"])));
    assert_eq!(verdicts(CURL, "db.home.arpa"), [true, true]);
    assert_eq!(verdicts(CURL, "box2.lan"), [false, false]);
    assert!(accepts(CURL, &second.data().join("setup/lan-ca.pem"), "localhost", &first));
}

#[test]
fn a_custom_certificate_is_served_and_join_and_the_client_still_work() {
    if skip_if_missing("curl") {
        return;
    }
    let (mut first, mut second) = (SetupNode::new(), SetupNode::new());
    let (custom, full_ca) = (own_certificate(&first), first.data().join("setup/ca.pem"));
    let file = custom.to_str().unwrap();
    let flags = ["-http-cert", file, "-http-key", file, "-http-allow-host", "db.lan"];
    let (code, token, report) = run_command(&mut first.set_up("init", &flags));
    assert_eq!(code, Some(0), "{report}");
    first.start();
    expect_success(run_command(
        &mut second.set_up("join", &[&flags[..], &[token.trim()]].concat()),
    ));
    second.start();
    second.client(&["execute", "CREATE TABLE kept (n)"]);
    for node in [&first, &second] {
        for name in ["db.example.com", "localhost", "127.0.0.1"] {
            assert!(accepts(CURL, &custom, name, node), "{name}");
        }
        assert!(accepts(CURL, &full_ca, "db.lan", node));
    }
    first.await_voters(2);
    first.client(&["nodes", "-c", file]);
    let advised = report.lines().find_map(|line| line.trim().strip_prefix("curl:")).unwrap();
    let nodes =
        expect_success(run_command(Command::new("sh").args(["-c", advised]).env("no_proxy", "*")));
    assert!(nodes.contains(&second.raft), "{nodes}");

    let renewed = own_certificate(&first);
    eventually("the renewal", TIMEOUT, || {
        accepts(CURL, &renewed, "db.example.com", &first).then_some(())
    });
    expect_success(run_command(&mut second.server(&["init", "-http-cert=", "-http-key="])));
    assert!(accepts(CURL, &full_ca, "127.0.0.1", &second));
}

#[test]
fn a_wrong_certificate_or_name_sets_nothing_up() {
    let (node, other) = (SetupNode::new(), SetupNode::new());
    let files = [&node, &other].map(own_certificate);
    let [custom, foreign] = files.each_ref().map(|path| path.to_str().unwrap());
    for (flags, reason) in [
        (&["-http-cert", custom][..], "-http-key"),
        (&["-http-cert", custom, "-http-key", foreign], "is not the key of"),
        (&["-http-allow-host", "https://box2.lan"], "not a host name"),
    ] {
        let (code, _, err) = run_command(&mut node.set_up("init", flags));
        assert!(code == Some(1) && err.contains(reason) && !node.data().exists(), "{err}");
    }
}
