//! Tests the TLS flags among `-otlp-*`. A second `quorlited` stands in for an OpenTelemetry
//! collector: it requires TLS and responds with 404.

use std::time::Duration;

use crate::support::eventually;
use crate::support::server::Options;
use crate::tls::certificates::{Authority, text};

/// Timeout for a few pushes on a busy machine.
const PUSHED_MAX: Duration = Duration::from_secs(90);

fn options(flags: &[String]) -> Options {
    Options::default().flags(&flags.iter().map(String::as_str).collect::<Vec<_>>())
}

#[test]
fn pushes_follow_the_tls_flags_and_an_outage_is_logged_once() {
    let authority = Authority::new();
    let (identity, ca) = (authority.issue("both", |_| {}), text(&authority.path()));
    let strict = ["-http-verify-client", "-http-ca-cert", &ca];
    let mut collector = options(&identity.flags("http")).flags(&strict).build();
    collector.spawn();
    let (endpoint, stranger) = (collector.http().to_string(), Authority::new());
    for (flag, words) in [
        (format!("-otlp-ca-cert={ca}"), "/v1/metrics answers 404"),
        ("-otlp-no-verify".to_owned(), "/v1/metrics answers 404"),
        (format!("-otlp-ca-cert={}", text(&stranger.path())), "unknown authority"),
    ] {
        let flags = ["-otlp-endpoint", &endpoint, "-otlp-interval", "50ms", &flag];
        let server = options(&identity.flags("otlp")).flags(&flags).start();
        let status = eventually(words, PUSHED_MAX, || {
            let status = server.get("/status?key=otlp_metrics").json();
            let has_failed = status["error"].as_str()?.contains(words);
            (has_failed && status["failures"].as_u64()? >= 3).then_some(status)
        });
        assert_eq!(status["endpoint"], endpoint);
        assert_eq!(status["interval"], "50ms");
        assert_eq!(status["no_verify"], flag == "-otlp-no-verify");
        assert_eq!(server.log().matches("cannot push metrics").count(), 1, "{}", server.log());
    }
}
