//! Validates flags and their combinations, with rqlite's error messages where they exist.
//!
//! Each error is printed after `fatal: `. Unsupported features are checked last.

use std::path::Path;
use std::str::FromStr as _;
use std::time::Duration;

use super::address::{Address, InvalidAddress};
use super::arguments::Values;
use super::flags::{self, Kind};
use super::{discovery, limits};
use crate::duration::Span;

/// No token of `init` is shorter.
const TOKEN_BYTES_MIN: usize = 64;

/// Flags that must be set together.
const PAIRS: &[(&str, &str)] =
    &[("http-cert", "http-key"), ("node-cert", "node-key"), ("otlp-cert", "otlp-key")];

/// Client verification flags and the certificate each needs. Without TLS they would verify nothing.
const SWITCHES: &[(&str, &str)] =
    &[("http-verify-client", "http-cert"), ("node-verify-client", "node-cert")];

/// Common name flags and the verification flag each needs.
const NAME_CHECKS: &[(&str, &str)] = &[
    ("http-verify-common-name", "http-verify-client"),
    ("node-verify-common-name", "node-verify-client"),
];

/// Flags that require `-otlp-endpoint` and conflict with `-otlp-insecure`.
const OTLP_TLS: &[&str] = &["otlp-ca-cert", "otlp-cert", "otlp-key"];

/// Shorter Raft timeouts would fire from scheduling delays alone.
const PROTOCOL_TIMEOUT_MIN: Duration = Duration::from_millis(5);

/// More voters than this only make every write wait for more disks.
const BOOTSTRAP_EXPECT_MAX: i64 = 99;

/// The node's bind and advertised addresses.
pub(super) struct Addresses {
    pub(super) http: Address,
    pub(super) http_advertised: Address,
    pub(super) raft: Address,
    pub(super) raft_advertised: Address,
}

type Checked<T> = Result<T, String>;

/// Runs all checks and returns the parsed addresses.
pub(super) fn check(values: &Values) -> Checked<Addresses> {
    check_files(values)?;
    check_pairs(values)?;
    let addresses = check_addresses(values)?;
    check_cluster(values)?;
    check_otlp(values)?;
    check_numbers(values)?;
    limits::check(values)?;
    Ok(addresses)
}

pub(super) fn extensions(values: &Values) -> impl Iterator<Item = &str> {
    values.text("extensions-path").split(',').filter(|path| !path.is_empty())
}

fn check_files(values: &Values) -> Checked<()> {
    for flag in flags::all().filter(|flag| matches!(flag.1, Kind::File)) {
        let path = values.text(flag.0);
        ensure(path.is_empty() || Path::new(path).exists(), || format!("{path} does not exist"))?;
    }
    for path in extensions(values) {
        ensure(Path::new(path).exists(), || format!("extension path does not exist: {path}"))?;
    }
    Ok(())
}

fn check_pairs(values: &Values) -> Checked<()> {
    for (one, other) in PAIRS {
        ensure(values.text(one).is_empty() == values.text(other).is_empty(), || {
            format!("either both -{one} and -{other} must be set, or neither")
        })?;
    }
    ensure(values.text("join-as").is_empty() || !values.text("auth").is_empty(), || {
        "-join-as requires -auth, where the user's password is".to_owned()
    })?;
    ensure(
        values.text("cluster-secret-also").is_empty() || !values.text("cluster-secret").is_empty(),
        || "-cluster-secret-also requires -cluster-secret, the secret that replaces it".to_owned(),
    )?;
    for (name, switch) in NAME_CHECKS {
        ensure(values.text(name).is_empty() || values.switch(switch), || {
            format!("-{name} requires -{switch}")
        })?;
    }
    for (switch, certificate) in SWITCHES {
        ensure(!values.switch(switch) || !values.text(certificate).is_empty(), || {
            format!("-{switch} requires -{certificate}: without it everybody would be let in")
        })?;
    }
    Ok(())
}

fn check_addresses(values: &Values) -> Checked<Addresses> {
    let (http, raft) = (values.text("http-addr"), values.text("raft-addr"));
    ensure(http != raft, || "HTTP and Raft addresses must differ".to_owned())?;
    let http_advertised = or(values.text("http-adv-addr"), http);
    let raft_advertised = or(values.text("raft-adv-addr"), raft);
    ensure(!has_scheme(http) && !has_scheme(http_advertised), || {
        "HTTP options should not include protocol (http:// or https://)".to_owned()
    })?;

    let http = parse(http, "HTTP bind address not valid", "HTTP bind address not valid")?;
    let invalid = "HTTP advertised HTTP address not valid";
    let mut http_advertised = parse(http_advertised, invalid, invalid)?;
    // In this mode the server replaces a wildcard by the address of an interface.
    let is_lan = discovery::is_lan(values);
    if http.is_unspecified() && !is_lan && values.text("http-adv-addr").is_empty() {
        let system = rustix::system::uname();
        let host = public_host(raft_advertised, &system.nodename().to_string_lossy());
        http_advertised.host = host.unwrap_or(http_advertised.host);
    }
    ensure(is_lan || !http_advertised.is_unspecified(), || {
        format!(
            "advertised HTTP address is not routable ({}), specify it via -http-addr or \
             -http-adv-addr",
            http_advertised.host
        )
    })?;
    let raft = parse(raft, "raft bind address not valid", "raft bind port not valid")?;
    let raft_advertised = parse(
        raft_advertised,
        "raft advertised address not valid",
        "raft advertised port is not valid",
    )?;
    ensure(is_lan || !raft_advertised.is_unspecified(), || {
        format!(
            "advertised Raft address is not routable ({}), specify it via -raft-addr or \
             -raft-adv-addr",
            raft_advertised.host
        )
    })?;
    ensure(http_advertised != raft_advertised, || {
        "advertised HTTP and Raft addresses must differ".to_owned()
    })?;
    Ok(Addresses { http, http_advertised, raft, raft_advertised })
}

/// The host by which other machines know this one: that of its Raft address, or else its name.
fn public_host(raft_advertised: &str, machine: &str) -> Option<String> {
    let candidates = [raft_advertised.parse::<Address>(), format!("{machine}:0").parse()];
    let is_public = |address: &Address| {
        // Linux and its distributions give these names to a machine that has none.
        let is_unnamed = matches!(address.host.as_str(), "" | "(none)" | "localhost.localdomain");
        !is_unnamed && !address.is_loopback() && !address.is_unspecified()
    };
    candidates.into_iter().flatten().find(is_public).map(|address| address.host)
}

fn has_scheme(text: &str) -> bool {
    let text = text.to_ascii_lowercase();
    text.starts_with("http://") || text.starts_with("https://")
}

fn parse(text: &str, bad_shape: &str, bad_port: &str) -> Checked<Address> {
    Address::from_str(text).map_err(|error| match error {
        InvalidAddress::Shape => bad_shape.to_owned(),
        InvalidAddress::Port => bad_port.to_owned(),
    })
}

fn check_cluster(values: &Values) -> Checked<()> {
    let bootstraps = values.whole("bootstrap-expect") > 0;
    let votes = !values.switch("raft-non-voter");
    let (join, mode) = (values.text("join"), values.text("disco-mode"));
    ensure(!bootstraps || votes, || "bootstrapping only applicable to voting nodes".to_owned())?;
    for text in join_list(join).filter(|text| !is_url_without_port(text)) {
        let is_address = Address::from_str(text)
            .is_ok_and(|address| !address.host.is_empty() && address.port > 0);
        // A token of `init` must not reach a log.
        ensure(
            is_address || !text.starts_with("quorlite") || text.len() < TOKEN_BYTES_MIN,
            || "-join takes addresses; for a token, run: quorlited join TOKEN DIR".to_owned(),
        )?;
        ensure(is_address, || format!("{text} is an invalid join address"))?;
    }
    ensure(join.is_empty() || bootstraps || values.text("auto-restore").is_empty(), || {
        "auto-restoring cannot be used when joining a cluster".to_owned()
    })?;
    ensure(join.is_empty() || mode.is_empty(), || {
        "disco mode cannot be used when also explicitly joining a cluster".to_owned()
    })?;
    match mode {
        "" => {}
        "consul-kv" | "etcd-kv" => {
            ensure(!bootstraps, || format!("bootstrapping not applicable when using {mode}"))?;
        }
        "dns" | "dns-srv" => ensure(bootstraps || !votes, || {
            format!("bootstrap-expect value required when using {mode} with a voting node")
        })?,
        "lan" => ensure(!values.text("cluster-secret").is_empty(), || {
            "-disco-mode lan requires -cluster-secret, by which nodes know each other".to_owned()
        })?,
        _ => {
            return Err(
                "disco mode must be one of consul-kv, etcd-kv, dns, or dns-srv (or lan)".to_owned()
            );
        }
    }
    ensure(values.text("cdc-config").is_empty() || votes, || {
        "CDC cannot be enabled on non-voting nodes".to_owned()
    })
}

pub(super) fn join_urls(values: &Values) -> impl Iterator<Item = &str> {
    join_list(values.text("join")).filter(|text| is_url_without_port(text))
}

/// Go reads `http://host` as the host `http` and a port, so rqlite starts with it.
fn is_url_without_port(text: &str) -> bool {
    has_scheme(text) && text.matches(':').count() == 1
}

/// Splits a comma-separated list. An empty string has no items.
pub(super) fn join_list(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(move |_| !list.is_empty())
}

fn check_otlp(values: &Values) -> Checked<()> {
    let endpoint = values.text("otlp-endpoint");
    let mut changed = values.changed().map(|flag| flag.0);
    ensure(!endpoint.is_empty() || !changed.any(|name| name.starts_with("otlp-")), || {
        "OTLP options require -otlp-endpoint".to_owned()
    })?;
    ensure(!endpoint.contains("://"), || {
        "-otlp-endpoint must not include a protocol scheme".to_owned()
    })?;
    ensure(endpoint.is_empty() || Address::from_str(endpoint).is_ok(), || {
        "-otlp-endpoint is not a valid address".to_owned()
    })?;
    ensure(values.span("otlp-interval").if_positive().is_some(), || {
        "-otlp-interval must be greater than zero".to_owned()
    })?;
    let uses_tls = values.switch("otlp-no-verify")
        || OTLP_TLS.iter().any(|name| !values.text(name).is_empty());
    ensure(!values.switch("otlp-insecure") || !uses_tls, || {
        "-otlp-insecure cannot be used with other OTLP TLS options".to_owned()
    })
}

fn check_numbers(values: &Values) -> Checked<()> {
    for name in ["write-queue-capacity", "write-queue-batch-size", "join-attempts"] {
        ensure(values.whole(name) > 0, || format!("-{name} must be at least 1"))?;
    }
    for name in ["write-queue-timeout", "join-interval"] {
        ensure(values.span(name) >= Span::default(), || format!("-{name} must not be negative"))?;
    }
    ensure(u32::try_from(values.whole("raft-priority")).is_ok(), || {
        format!("-raft-priority must be from 0 to {}", u32::MAX)
    })?;
    let expected = values.whole("bootstrap-expect");
    ensure((0..=BOOTSTRAP_EXPECT_MAX).contains(&expected), || {
        format!("-bootstrap-expect must be from 0 to {BOOTSTRAP_EXPECT_MAX}")
    })?;
    for name in ["raft-heartbeat-timeout", "raft-election-timeout"] {
        let span = values.span(name);
        ensure(span == Span::default() || span.or_zero() >= PROTOCOL_TIMEOUT_MIN, || {
            format!("-{name} must be at least 5ms, or 0 for the default")
        })?;
    }
    Ok(())
}

fn or<'a>(text: &'a str, otherwise: &'a str) -> &'a str {
    if text.is_empty() { otherwise } else { text }
}

fn ensure(holds: bool, otherwise: impl FnOnce() -> String) -> Checked<()> {
    if holds { Ok(()) } else { Err(otherwise()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wildcard_is_advertised_as_a_host_that_others_know() {
        assert_eq!(public_host("db1:4002", "pi").as_deref(), Some("db1"));
        assert_eq!(public_host("localhost:4002", "pi").as_deref(), Some("pi"));
        for machine in ["", "(none)", "localhost"] {
            assert_eq!(public_host("127.0.0.1:4002", machine), None, "{machine}");
        }
    }
}
