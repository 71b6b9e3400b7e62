//! Tests reloading certificates that change while the server runs.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::SocketAddr;
use std::time::Duration;

use rustix::process::Signal;

use crate::support::eventually;
use crate::tls::certificates::{Authority, Identity, text};
use crate::tls::tls_client::TestTlsClient;

/// Timeout for the server to notice a changed file.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Returns the certificate that the server at `address` presents.
fn served_certificate(tls_client: &TestTlsClient, address: SocketAddr) -> Vec<u8> {
    let stream = tls_client.connect(address).expect("it is trusted");
    stream.conn.peer_certificates().expect("servers show one")[0].to_vec()
}

/// Overwrites the files of `old` with those of `new`, the certificate first.
fn replace(old: &Identity, new: &Identity) {
    fs::copy(&new.certificate, &old.certificate).expect("it can be copied");
    fs::copy(&new.key, &old.key).expect("it can be copied");
}

#[test]
fn a_new_certificate_is_served_and_an_invalid_one_is_ignored() {
    let authority = Authority::new();
    let identity = authority.issue("server", |_| {});
    let (second, third) = (authority.issue("second", |_| {}), authority.issue("third", |_| {}));
    let tls_client = TestTlsClient::new(&authority, None);
    let server = tls_client.start(&identity.flags("http"));
    let mut stream = tls_client.connect(server.http()).unwrap();
    assert_eq!(served_certificate(&tls_client, server.http()), identity.chain);

    replace(&identity, &second);
    eventually("the second certificate is shown", TIMEOUT, || {
        (served_certificate(&tls_client, server.http()) == second.chain).then_some(())
    });
    // Try a mismatched key, an empty file and a missing file.
    fs::copy(&third.key, &identity.key).unwrap();
    eventually("the bad pair is refused", TIMEOUT, || {
        assert_eq!(served_certificate(&tls_client, server.http()), second.chain);
        server.log().contains("it is not the key of").then_some(())
    });
    fs::write(&identity.certificate, "").unwrap();
    eventually("the empty file is refused", TIMEOUT, || {
        assert_eq!(served_certificate(&tls_client, server.http()), second.chain);
        server.log().contains("it holds no certificate (PEM)").then_some(())
    });
    fs::remove_file(&identity.key).unwrap();
    assert_eq!(served_certificate(&tls_client, server.http()), second.chain);
    replace(&identity, &third);
    eventually("the third certificate is shown", TIMEOUT, || {
        (served_certificate(&tls_client, server.http()) == third.chain).then_some(())
    });
    // The connection opened before the reloads still works.
    stream.write_all(b"GET /readyz HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    assert!(answer.starts_with("HTTP/1.1 200 OK"), "{answer}");
}

#[test]
fn sighup_reloads_the_files_immediately() {
    let (authority, other) = (Authority::new(), Authority::new());
    let identity = authority.issue("server", |_| {});
    let caller = other.issue("caller", |_| {});
    let good = authority.issue("good", |_| {});
    let authorities = other.file("callers.pem", &fs::read_to_string(authority.path()).unwrap());
    let mut flags = identity.flags("http");
    flags.extend(["-http-verify-client", "-http-ca-cert"].map(str::to_owned));
    flags.push(text(&authorities));
    let tls_client = TestTlsClient::new(&authority, Some(&good));
    let server = tls_client.start(&flags);
    let stranger = TestTlsClient::new(&authority, Some(&caller));
    stranger.request(server.http(), "GET", "/readyz", b"").expect_err("its authority is unknown");
    fs::copy(other.path(), &authorities).unwrap();
    server.signal(Signal::HUP);
    eventually("the files are read again", TIMEOUT, || {
        server.log().contains("were read again").then_some(())
    });
    assert_eq!(stranger.get(&server, "/readyz").status, 200);
    tls_client.request(server.http(), "GET", "/readyz", b"").expect_err("its authority is gone");
}
