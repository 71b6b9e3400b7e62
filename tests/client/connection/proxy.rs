//! Proxies configured through environment variables.

use super::{fake_leader, port, run};
use crate::client::fake::{Fake, reply};

#[test]
fn a_proxy_is_used_for_remote_hosts_only() {
    let home = tempfile::tempdir().unwrap();
    // This fake acts as both the proxy and the server.
    let proxy = fake_leader("far");
    let url = format!("http://{}", proxy.address);
    for name in ["HTTP_PROXY", "http_proxy"] {
        let ran = run(home.path(), &["-H", "db.example", "leader"], &[(name, &url)]);
        assert_eq!(ran.expect(), "far x\n");
    }
    // Plain http does not use CONNECT, which most proxies allow only to port 443.
    let request_line = "GET http://db.example:4001/leader HTTP/1.1\r\n";
    let heads = proxy.heads();
    assert!(
        heads.len() == 2 && heads.iter().all(|head| head.starts_with(request_line)),
        "{heads:?}"
    );

    let near = fake_leader("near");
    for host in ["127.0.0.1", "localhost"] {
        let arguments = ["-H", host, "-p", &port(&near), "leader"];
        assert_eq!(run(home.path(), &arguments, &[("HTTP_PROXY", &url)]).expect(), "near x\n");
    }
    for variables in [
        [("HTTP_PROXY", &*url), ("NO_PROXY", "invalid")],
        [("HTTPS_PROXY", &*url), ("NO_PROXY", "")],
        [("HTTP_PROXY", &*url), ("REQUEST_METHOD", "GET")],
    ] {
        let ran = run(home.path(), &["-H", "db.invalid", "-t", "9s", "leader"], &variables);
        ran.fails(3, "cannot reach db.invalid:4001");
    }
    assert_eq!(proxy.heads().len(), 2, "the proxy was not asked");
}

#[test]
fn a_proxy_gets_the_decoded_login_of_its_url() {
    let home = tempfile::tempdir().unwrap();
    let proxy = fake_leader("far");
    let url = format!("http://me:se%20same@{}", proxy.address);
    run(home.path(), &["-H", "db.example", "leader"], &[("HTTP_PROXY", &url)]).expect();
    let head = &proxy.heads()[0];
    let logins: Vec<_> = head.lines().filter(|line| line.contains("uthorization:")).collect();
    assert_eq!(logins, ["proxy-authorization: Basic bWU6c2Ugc2FtZQ=="], "{head}");
}

#[test]
fn a_failed_proxy_tunnel_counts_as_not_sent() {
    let home = tempfile::tempdir().unwrap();
    let refusing = Fake::start(|_| reply("403 Forbidden", &[], b""));
    let closing = Fake::start(|_| Vec::new());
    for proxy in [&refusing, &closing] {
        let url = format!("http://me:sesame@{}", proxy.address);
        let arguments = ["-s", "https", "-H", "db.example", "stepdown"];
        let ran = run(home.path(), &arguments, &[("HTTPS_PROXY", &*url)]);
        ran.fails(3, "cannot reach https://db.example:4001: ");
        assert!(!ran.stderr.contains("sesame"), "{}", ran.stderr);
        assert!(proxy.heads()[0].starts_with("CONNECT db.example:4001 "), "{:?}", proxy.heads());
        // The proxy may have forwarded a plain http request, unless its response rules that out.
        let ran = run(home.path(), &["-H", "db.example", "stepdown"], &[("HTTP_PROXY", &*url)]);
        assert!(matches!(ran.status, Some(5 | 6)), "{ran:?}");
        assert!(!ran.stderr.contains("sesame"), "{}", ran.stderr);
    }
    for (url, words) in
        [("socks5://a:1", "only http and https are known"), ("::", "not a valid proxy URL")]
    {
        let ran = run(home.path(), &["-H", "db.example", "leader"], &[("HTTP_PROXY", url)]);
        ran.fails(2, words);
    }
}
