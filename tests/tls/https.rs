//! Tests the API over HTTPS, with curl, the `quorlite` client and raw TLS connections.
//!
//! These are quick tests.

use std::io::{Read as _, Write as _};
use std::process::{Command, Output, Stdio};

use serde_json::json;

use crate::client::program::{RunOutput, quorlite};
use crate::support::server::{Server, free_port, run};
use crate::support::skipping::skip_if_missing;
use crate::tls::certificates::{Authority, Identity, text};
use crate::tls::tls_client::TestTlsClient;

fn server(authority: &Authority) -> (Server, TestTlsClient) {
    let identity = authority.issue("server", |_| {});
    let tls_client = TestTlsClient::new(authority, None);
    (tls_client.start(&identity.flags("http")), tls_client)
}

fn curl(authority: &Authority, server: &Server, arguments: &[&str]) -> Output {
    let url = format!("https://{}/readyz", server.http());
    let ca = text(&authority.path());
    let mut command = Command::new("curl");
    command.args(["-sS", "--max-time", "60", "--noproxy", "*", "--cacert", &ca]);
    command.args(arguments).arg(url).stdin(Stdio::null());
    command.output().expect("curl runs")
}

#[test]
fn curl_connects_with_each_supported_http_and_tls_version() {
    if skip_if_missing("curl") {
        return;
    }
    let authority = Authority::new();
    let (server, _) = server(&authority);
    for arguments in [
        &[][..],
        &["--http1.1"],
        &["--http1.0"],
        &["--http2"],
        &["--tls-max", "1.2"],
        &["--tlsv1.3"],
    ] {
        let output = curl(&authority, &server, arguments);
        let answer = String::from_utf8_lossy(&output.stdout);
        assert!(answer.contains("[+]node ok"), "{arguments:?}: {output:?}");
    }
    let output = curl(&authority, &server, &["-w", "%{http_version} %{ssl_verify_result}"]);
    assert!(String::from_utf8_lossy(&output.stdout).ends_with("1.1 0"), "{output:?}");
    for version in ["1.0", "1.1"] {
        let arguments = ["--tls-max", version, "--ciphers", "DEFAULT@SECLEVEL=0"];
        let output = curl(&authority, &server, &arguments);
        assert!(!output.status.success(), "{arguments:?}: {output:?}");
    }
    let other = Authority::new();
    let output = curl(&other, &server, &[]);
    assert_eq!(output.status.code(), Some(60), "{output:?}");
    server.client(); // It still takes connections.
}

#[test]
fn a_client_chooses_http_1_or_is_refused() {
    let authority = Authority::new();
    let (server, tls_client) = server(&authority);
    for (offered, chosen) in [
        (&["h2", "http/1.1"][..], Some("http/1.1")),
        (&["http/1.1"], Some("http/1.1")),
        (&["http/1.0"], Some("http/1.0")),
        (&[], None),
    ] {
        let stream = tls_client.offering(offered).connect(server.http()).unwrap();
        assert_eq!(stream.conn.alpn_protocol(), chosen.map(str::as_bytes), "{offered:?}");
    }
    let refused = tls_client.offering(&["h2"]).connect(server.http()).unwrap_err();
    assert!(refused.to_string().contains("NoApplicationProtocol"), "{refused}");
    assert_eq!(tls_client.get(&server, "/readyz").status, 200);
}

#[test]
fn addresses_status_and_counters_reflect_https() {
    let authority = Authority::new();
    let (server, tls_client) = server(&authority);
    let url = format!("https://{}", server.http());
    let nodes = tls_client.get(&server, "/nodes").json();
    let node = nodes.as_object().unwrap().values().next().unwrap();
    assert_eq!(node["api_addr"], url);
    assert_eq!(tls_client.get(&server, "/leader").json()["api_addr"], url);
    let status = tls_client.get(&server, "/status").json();
    assert_eq!(status["cluster"]["https"], "true");
    assert_eq!(status["http"]["tls"]["enabled"], "true");
    assert_eq!(status["http"]["tls"]["client_auth"], "NoClientCert");
    assert!(!status.to_string().contains("PRIVATE KEY"));
    let vars = tls_client.get(&server, "/debug/vars").json();
    assert!(vars["listener"]["tls_handshakes"].as_u64().unwrap() >= 3, "{vars}");
    assert!(vars["http"]["tls_cert_fetched"].as_u64().unwrap() >= 3, "{vars}");
    assert!(
        server.log().contains(&format!("node HTTP API available at {url}")),
        "{}",
        server.log()
    );
    server.await_line("'quorlite -s https -H 127.0.0.1");
}

#[test]
fn requests_follow_each_other_on_one_connection() {
    let authority = Authority::new();
    let (server, tls_client) = server(&authority);
    let mut stream = tls_client.connect(server.http()).unwrap();
    let request = "GET /readyz?noleader HTTP/1.1\r\nHost: x\r\n\r\n";
    // Send three requests in one TLS record, then one request at one byte per record.
    stream.write_all(request.repeat(3).as_bytes()).unwrap();
    for byte in request.as_bytes() {
        stream.write_all(&[*byte]).unwrap();
        stream.flush().unwrap();
    }
    stream.write_all(request.replace("Host", "Connection: close\r\nHost").as_bytes()).unwrap();
    stream.flush().unwrap();
    let mut answers = String::new();
    stream.read_to_string(&mut answers).unwrap();
    assert_eq!(answers.matches("HTTP/1.1 200 OK").count(), 5, "{answers}");
    assert!(answers.ends_with("[+]node ok"), "{answers}");
}

#[test]
fn the_client_commands_work_over_https() {
    let authority = Authority::new();
    let (server, tls_client) = server(&authority);
    let ca = text(&authority.path());
    let run = |arguments: &[&str]| -> RunOutput {
        quorlite(&server, &[&["-s", "https", "-c", &ca], arguments].concat()).run()
    };
    run(&["execute", "CREATE TABLE t (x BLOB)"]).expect();
    let fill = "WITH RECURSIVE c(i) AS (VALUES(1) UNION ALL SELECT i+1 FROM c WHERE i<160) \
                INSERT INTO t SELECT randomblob(65536) FROM c";
    run(&["execute", fill]).expect();
    let sum = "SELECT count(*) || ' ' || sum(length(x)) FROM t";
    let expected = tls_client.value(&server, sum);
    assert_eq!(expected, json!("160 10485760"));
    assert!(run(&["query", sum]).expect().contains("160 10485760"));
    let backup = server.temp_dir().join("copy.db");
    run(&["backup", "-o", backup.to_str().unwrap()]).expect();
    assert!(backup.metadata().unwrap().len() > 10 << 20);
    run(&["execute", "DELETE FROM t"]).expect();
    run(&["restore", "--yes", backup.to_str().unwrap()]).expect();
    tls_client.await_value(&server, sum, &expected);
    let call = quorlite(&server, &["-s", "https", "-c", &ca, "--batch"]);
    let shown = call.input(format!("{sum};\n.quit\n")).run().expect();
    assert!(shown.contains("160 10485760"), "{shown}");
    let plain = quorlite(&server, &["leader"]).run();
    assert_ne!(plain.status, Some(0), "{plain:?}");
    assert!(plain.stderr.contains("this port speaks HTTPS"), "{}", plain.stderr);
    assert!(plain.stderr.contains("-s https") || plain.stderr.contains("sudo"), "{plain:?}");
}

#[test]
fn unusable_certificates_and_keys_fail_the_start_with_a_reason() {
    let authority = Authority::new();
    let (first, second) = (authority.issue("one", |_| {}), authority.issue("two", |_| {}));
    let empty = authority.file("empty.pem", "");
    let locked =
        "-----BEGIN ENCRYPTED PRIVATE KEY-----\nAAAA\n-----END ENCRYPTED PRIVATE KEY-----\n";
    let locked = authority.file("locked.key", locked);
    let old = "-----BEGIN RSA PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\n\
               DEK-Info: AES-128-CBC,00\n\nAAAA\n-----END RSA PRIVATE KEY-----\n";
    let old = authority.file("old.key", old);
    let pair = |certificate, key| Identity { certificate, key, chain: vec![], secret: vec![] };
    for (identity, words) in [
        (pair(first.certificate.clone(), second.key.clone()), "it is not the key of"),
        (pair(empty.clone(), first.key.clone()), "empty.pem: it holds no certificate (PEM)"),
        (pair(first.certificate.clone(), empty), "it holds no unencrypted private key"),
        (pair(first.certificate.clone(), locked), "it holds no unencrypted private key"),
        (pair(first.certificate.clone(), old), "old.key"),
    ] {
        for listener in ["http", "node"] {
            let dir = authority.dir().join("data");
            let [http, raft] = [free_port(), free_port()].map(|port| format!("127.0.0.1:{port}"));
            let flags = identity.flags(listener);
            let mut arguments: Vec<&str> = flags.iter().map(String::as_str).collect();
            arguments.extend(["-http-addr", &http, "-raft-addr", &raft]);
            let dir = dir.to_str().unwrap();
            arguments.push(dir);
            let (status, _, log) = run(&arguments);
            assert_eq!(status, Some(1), "{log}");
            assert!(log.contains(words), "{words}: {log}");
            assert!(!log.contains("panicked"), "{log}");
        }
    }
    assert!(!authority.dir().join("data").exists(), "nothing was begun");
}
