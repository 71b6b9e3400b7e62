//! Tests client certificates: valid, missing, and each kind of invalid one.

use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose, date_time_ymd};

use crate::client::program::quorlite;
use crate::tls::certificates::{Authority, Identity, text};
use crate::tls::tls_client::TestTlsClient;

fn flags(authority: &Authority, server: &Identity, more: &[&str]) -> Vec<String> {
    let mut flags = server.flags("http");
    flags.extend(["-http-verify-client".to_owned(), "-http-ca-cert".to_owned()]);
    flags.push(text(&authority.path()));
    flags.extend(more.iter().map(|&flag| flag.to_owned()));
    flags
}

#[test]
fn only_callers_with_a_good_certificate_get_in() {
    let (authority, other) = (Authority::new(), Authority::new());
    let identity = authority.issue("server", |_| {});
    let good = authority.issue("good", |_| {});
    let tls_client = TestTlsClient::new(&authority, Some(&good));
    let server = tls_client.start(&flags(&authority, &identity, &[]));
    assert_eq!(tls_client.get(&server, "/readyz").status, 200);
    let untrusted = other.issue("good", |_| {});
    let expired = authority.issue("expired", |params| params.not_after = date_time_ymd(2020, 1, 1));
    let future = authority.issue("future", |params| params.not_before = date_time_ymd(2999, 1, 1));
    let unfit = authority.issue("unfit", |params| {
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    });
    for (bad, alert) in [
        (None, "CertificateRequired"),
        (Some(&untrusted), "UnknownCA"),
        (Some(&expired), "CertificateExpired"),
        (Some(&future), ""),
        (Some(&unfit), ""),
    ] {
        let refused =
            TestTlsClient::new(&authority, bad).request(server.http(), "GET", "/readyz", b"");
        let refused = refused.expect_err("it must not get in").to_string();
        assert!(refused.contains(alert), "{alert}: {refused}");
    }
    let status = tls_client.get(&server, "/status").json();
    assert_eq!(status["http"]["tls"]["client_auth"], "RequireAndVerifyClientCert");
    let vars = tls_client.get(&server, "/debug/vars").json();
    assert!(vars["listener"]["tls_handshakes_failed"].as_u64().unwrap() >= 5, "{vars}");
    let ca = text(&authority.path());
    let (certificate, key) = (text(&good.certificate), text(&good.key));
    let with = ["-s", "https", "-c", &ca, "-d", &certificate, "-k", &key, "leader"];
    quorlite(&server, &with).run().expect();
    quorlite(&server, &["-s", "https", "-c", &ca, "leader"]).run().fails(3, "-d and -k");
}

#[test]
fn a_specific_common_name_can_be_required() {
    let authority = Authority::new();
    let identity = authority.issue("server", |_| {});
    let good = authority.issue("client1.example", |_| {});
    let tls_client = TestTlsClient::new(&authority, Some(&good));
    let more = ["-http-verify-common-name", "client1.example"];
    let server = tls_client.start(&flags(&authority, &identity, &more));
    assert_eq!(tls_client.get(&server, "/readyz").status, 200);
    let change: [fn(&mut CertificateParams); 3] = [
        |_| {},
        |params| params.distinguished_name.push(DnType::OrganizationName, "client1.example"),
        |params| {
            params.subject_alt_names =
                vec![rcgen::SanType::DnsName("client1.example".try_into().unwrap())];
        },
    ];
    for (at, change) in change.into_iter().enumerate() {
        let wrong = authority.issue("client1.example.evil", change);
        let refused =
            TestTlsClient::new(&authority, Some(&wrong)).request(server.http(), "GET", "/", b"");
        let refused = refused.expect_err("it must not get in").to_string();
        assert!(refused.contains("AccessDenied"), "{at}: {refused}");
    }
}

#[test]
fn a_self_signed_certificate_is_accepted_if_it_is_in_the_ca_file() {
    let (authority, home) = (Authority::new(), Authority::new());
    let identity = authority.issue("server", |_| {});
    let key = rcgen::KeyPair::generate().unwrap();
    let self_signed = |year| {
        let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        params.not_after = date_time_ymd(year, 1, 1);
        params.self_signed(&key).unwrap()
    };
    let (good, expired) = (self_signed(2999), self_signed(2020));
    let both = home.file("both.pem", &format!("{}{}", good.pem(), expired.pem()));
    let mut flags = identity.flags("http");
    flags.extend(["-http-verify-client", "-http-ca-cert"].map(str::to_owned));
    flags.push(text(&both));
    let identity = |certificate: &rcgen::Certificate| Identity {
        certificate: both.clone(),
        key: both.clone(),
        chain: certificate.der().to_vec(),
        secret: key.serialize_der(),
    };
    let tls_client = TestTlsClient::new(&authority, Some(&identity(&good)));
    let server = tls_client.start(&flags);
    assert_eq!(tls_client.get(&server, "/readyz").status, 200);
    let late = TestTlsClient::new(&authority, Some(&identity(&expired)));
    late.request(server.http(), "GET", "/readyz", b"").expect_err("it has expired");
}
