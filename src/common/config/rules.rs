//! Validates flags and their combinations, with rqlite's error messages where they exist.
//!
//! Each error is printed after `fatal: `.

use std::fmt::Display;
use std::path::Path;
use std::str::FromStr as _;
use std::time::Duration;

use super::address::{Address, InvalidAddress};
use super::arguments::{Failure, FlagValues, fatal};
use super::discovery;
use super::flags::{self, FlagKind};
use crate::common::duration::Span;
use crate::common::util::target_url::TargetUrl;

/// The minimum length of a token from `init`.
const TOKEN_BYTES_MIN: usize = 64;

/// Flags that must be set together.
const PAIRS: &[(&str, &str)] =
    &[("http-cert", "http-key"), ("node-cert", "node-key"), ("otlp-cert", "otlp-key")];

/// Each row is a flag, the flag that it requires, and the end of the error message.
const NEEDS: &[(&str, &str, &str)] = &[
    ("join-password-file", "join-as", ", the user whose password it is"),
    ("cdc-as", "auth", ", where the user's password is"),
    ("cluster-secret-also", "cluster-secret", ", the secret that replaces it"),
    ("http-verify-common-name", "http-verify-client", ""),
    ("node-verify-common-name", "node-verify-client", ""),
    // Without TLS they would verify nothing.
    ("http-verify-client", "http-cert", ": without it everybody would be let in"),
    ("node-verify-client", "node-cert", ": without it everybody would be let in"),
];

/// Flags that require `-otlp-endpoint` and conflict with `-otlp-insecure`.
const OTLP_TLS: &[&str] = &["otlp-ca-cert", "otlp-cert", "otlp-key"];

/// Shorter Raft timeouts would fire from scheduling delays alone.
const PROTOCOL_TIMEOUT_MIN: Duration = Duration::from_millis(5);

/// More voters than this only make every write wait for more disks.
const BOOTSTRAP_MAX: i64 = 99;

/// With fewer connections, a browser could not load its first page.
const CONNECTIONS_MIN: u64 = 8;

/// Each connection may cost a thread and two memory maps. A process gets about 65,000 maps.
const CONNECTIONS_MAX: u64 = 30_000;

/// A lower body limit would reject ordinary requests.
const BODY_BYTES_MIN: u64 = 64 << 10;

/// A larger body would not fit in the budget for writes waiting on the disk.
const BODY_BYTES_MAX: u64 = 400 << 20;

/// Bounds the number of backup threads.
const BACKUPS_MAX: u64 = 1000;

/// The node's bind and advertised addresses.
pub(super) struct Addresses {
    pub(super) http: Address,
    pub(super) http_advertised: Address,
    pub(super) raft: Address,
    pub(super) raft_advertised: Address,
}

type Checked<T> = Result<T, Failure>;

/// Runs all checks and returns the parsed addresses.
pub(super) fn check(values: &FlagValues) -> Checked<Addresses> {
    check_files(values)?;
    check_pairs(values)?;
    let addresses = check_addresses(values)?;
    check_cluster(values)?;
    check_otlp(values)?;
    check_numbers(values)?;
    check_limits(values)?;
    Ok(addresses)
}

pub(super) fn extensions(values: &FlagValues) -> impl Iterator<Item = &str> {
    values.text("extensions-path").split(',').filter(|path| !path.is_empty())
}

fn check_files(values: &FlagValues) -> Checked<()> {
    for flag in flags::all().filter(|flag| matches!(flag.1, FlagKind::File)) {
        let path = values.text(flag.0);
        if flags::is_target_url(flag.0, path) {
            TargetUrl::parse(path).map_err(|error| fatal(format!("-{}: {error}", flag.0)))?;
            continue;
        }
        ensure(path.is_empty() || Path::new(path).exists(), format!("{path} does not exist"))?;
    }
    for path in extensions(values) {
        ensure(Path::new(path).exists(), format!("extension path does not exist: {path}"))?;
    }
    Ok(())
}

fn check_pairs(values: &FlagValues) -> Checked<()> {
    for (first, second) in PAIRS {
        let both = format!("either both -{first} and -{second} must be set, or neither");
        ensure(values.has(first) == values.has(second), both)?;
    }
    let is_set = |name: &str| values.changed().any(|flag| flag.0 == name);
    for (flag, needed, reason) in NEEDS {
        ensure(!is_set(flag) || is_set(needed), format!("-{flag} requires -{needed}{reason}"))?;
    }
    ensure(
        !is_set("join-as") || is_set("auth") || is_set("join-password-file"),
        "-join-as requires -auth or -join-password-file, where the user's password is",
    )
}

fn check_addresses(values: &FlagValues) -> Checked<Addresses> {
    let (http, raft) = (values.text("http-addr"), values.text("raft-addr"));
    ensure(http != raft, "HTTP and Raft addresses must differ")?;
    let http_advertised = or(values.text("http-adv-addr"), http);
    let raft_advertised = or(values.text("raft-adv-addr"), raft);
    let is_bare = !has_scheme(http) && !has_scheme(http_advertised);
    ensure(is_bare, "HTTP options should not include protocol (http:// or https://)")?;

    let http = parse(http, "HTTP bind address not valid", "HTTP bind address not valid")?;
    let invalid = "HTTP advertised HTTP address not valid";
    let mut http_advertised = parse(http_advertised, invalid, invalid)?;
    // In the mode `lan`, the server replaces a wildcard with the address of an interface.
    let is_lan = discovery::is_lan(values);
    if http.is_unspecified() && !is_lan && !values.has("http-adv-addr") {
        let system = rustix::system::uname();
        let host = public_host(raft_advertised, &system.nodename().to_string_lossy());
        http_advertised.host = host.unwrap_or(http_advertised.host);
    }
    check_routable(&http_advertised, "HTTP", is_lan)?;
    let raft = parse(raft, "raft bind address not valid", "raft bind port not valid")?;
    let invalid = "raft advertised address not valid";
    let raft_advertised = parse(raft_advertised, invalid, "raft advertised port is not valid")?;
    check_routable(&raft_advertised, "Raft", is_lan)?;
    ensure(http_advertised != raft_advertised, "advertised HTTP and Raft addresses must differ")?;
    Ok(Addresses { http, http_advertised, raft, raft_advertised })
}

fn check_routable(advertised: &Address, kind: &str, is_lan: bool) -> Checked<()> {
    let (host, flag) = (&advertised.host, kind.to_lowercase());
    let refusal = format!(
        "advertised {kind} address is not routable ({host}), specify it via -{flag}-addr or \
         -{flag}-adv-addr"
    );
    ensure(is_lan || !advertised.is_unspecified(), refusal)
}

/// The host by which other machines can reach this one: the host of its Raft address, or else its
/// host name.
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
        InvalidAddress::Shape => fatal(bad_shape),
        InvalidAddress::Port => fatal(bad_port),
    })
}

fn check_cluster(values: &FlagValues) -> Checked<()> {
    let bootstraps = values.int("bootstrap-expect") > 0;
    let votes = !values.switch("raft-non-voter");
    let (join, mode) = (values.text("join"), values.text("disco-mode"));
    ensure(!bootstraps || votes, "bootstrapping only applicable to voting nodes")?;
    for text in join_list(join).filter(|text| !is_url_without_port(text)) {
        let is_address = Address::from_str(text)
            .is_ok_and(|address| !address.host.is_empty() && address.port > 0);
        // Do not quote a token from `init` in the error, because it is a secret that must not reach
        // a log.
        let is_no_token =
            is_address || !text.starts_with("quorlite") || text.len() < TOKEN_BYTES_MIN;
        ensure(is_no_token, "-join takes addresses; for a token, run: quorlited join TOKEN DIR")?;
        ensure(is_address, format!("{text} is an invalid join address"))?;
    }
    let may_restore = join.is_empty() || bootstraps || !values.has("auto-restore");
    ensure(may_restore, "auto-restoring cannot be used when joining a cluster")?;
    let has_one_way = join.is_empty() || mode.is_empty();
    ensure(has_one_way, "disco mode cannot be used when also explicitly joining a cluster")?;
    match mode {
        "" => {}
        "consul-kv" | "etcd-kv" => {
            ensure(!bootstraps, format!("bootstrapping not applicable when using {mode}"))?;
        }
        "dns" | "dns-srv" => ensure(
            bootstraps || !votes,
            format!("bootstrap-expect value required when using {mode} with a voting node"),
        )?,
        "lan" => ensure(
            values.has("cluster-secret"),
            "-disco-mode lan requires -cluster-secret, which nodes use to recognise each other",
        )?,
        _ => {
            return Err(fatal(
                "disco mode must be one of consul-kv, etcd-kv, dns, or dns-srv (or lan)",
            ));
        }
    }
    ensure(!values.has("cdc-config") || votes, "CDC cannot be enabled on non-voting nodes")
}

pub(super) fn join_urls(values: &FlagValues) -> impl Iterator<Item = &str> {
    join_list(values.text("join")).filter(|text| is_url_without_port(text))
}

/// Whether this is a URL without a port. Go reads `http://host` as the host `http` and a port, so
/// rqlite starts with such a value.
fn is_url_without_port(text: &str) -> bool {
    has_scheme(text) && text.matches(':').count() == 1
}

/// Splits a comma-separated list. An empty string has no items.
pub(super) fn join_list(list: &str) -> impl Iterator<Item = &str> {
    let items = if list.is_empty() { Vec::new() } else { list.split(',').collect() };
    items.into_iter().map(str::trim)
}

fn check_otlp(values: &FlagValues) -> Checked<()> {
    let endpoint = values.text("otlp-endpoint");
    let mut changed = values.changed().map(|flag| flag.0);
    let is_complete = !endpoint.is_empty() || !changed.any(|name| name.starts_with("otlp-"));
    ensure(is_complete, "OTLP options require -otlp-endpoint")?;
    ensure(!endpoint.contains("://"), "-otlp-endpoint must not include a protocol scheme")?;
    let is_valid = endpoint.is_empty() || Address::from_str(endpoint).is_ok();
    ensure(is_valid, "-otlp-endpoint is not a valid address")?;
    let has_interval = values.span("otlp-interval").if_positive().is_some();
    ensure(has_interval, "-otlp-interval must be greater than zero")?;
    let uses_tls = values.switch("otlp-no-verify") || OTLP_TLS.iter().any(|name| values.has(name));
    let is_consistent = !values.switch("otlp-insecure") || !uses_tls;
    ensure(is_consistent, "-otlp-insecure cannot be used with other OTLP TLS options")
}

fn check_numbers(values: &FlagValues) -> Checked<()> {
    for name in ["write-queue-capacity", "write-queue-batch-size", "join-attempts"] {
        ensure(values.int(name) > 0, format!("-{name} must be at least 1"))?;
    }
    for name in ["write-queue-timeout", "join-interval"] {
        ensure(values.span(name) >= Span::default(), format!("-{name} must not be negative"))?;
    }
    for (name, max) in [("raft-priority", u32::MAX.into()), ("bootstrap-expect", BOOTSTRAP_MAX)] {
        let is_in = (0..=max).contains(&values.int(name));
        ensure(is_in, format!("-{name} must be from 0 to {max}"))?;
    }
    for name in ["raft-heartbeat-timeout", "raft-election-timeout"] {
        let span = values.span(name);
        let is_long = span == Span::default() || span.or_zero() >= PROTOCOL_TIMEOUT_MIN;
        ensure(is_long, format!("-{name} must be at least 5ms, or 0 for the default"))?;
    }
    Ok(())
}

fn check_limits(values: &FlagValues) -> Checked<()> {
    let is_in = |name, min, max| (min..=max).contains(&values.count(name));
    let range = |name, min, max| {
        ensure(is_in(name, min, max), format!("-{name} must be from {min} to {max}"))
    };
    range("http-max-conns", CONNECTIONS_MIN, CONNECTIONS_MAX)?;
    range("http-max-conns-per-addr", CONNECTIONS_MIN, CONNECTIONS_MAX)?;
    range("backup-max", 1, BACKUPS_MAX)?;
    ensure(values.count("http-max-statements") > 0, "-http-max-statements must be at least 1")?;
    let is_tiny = is_in("http-max-bodies", 1, BODY_BYTES_MIN - 1);
    ensure(!is_tiny, "-http-max-bodies must be 0 or at least 64K")?;
    let fits = is_in("http-max-body", BODY_BYTES_MIN, BODY_BYTES_MAX);
    ensure(fits, "-http-max-body must be from 64K to 400M")?;
    for name in ["db-query-timeout", "db-write-timeout"] {
        ensure(values.span(name) >= Span::default(), format!("-{name} must not be negative"))?;
    }
    Ok(())
}

fn or<'a>(text: &'a str, otherwise: &'a str) -> &'a str {
    if text.is_empty() { otherwise } else { text }
}

fn ensure(condition: bool, message: impl Display) -> Checked<()> {
    if condition { Ok(()) } else { Err(fatal(message)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcard_is_advertised_as_a_reachable_host() {
        assert_eq!(public_host("db1:4002", "pi").as_deref(), Some("db1"));
        assert_eq!(public_host("localhost:4002", "pi").as_deref(), Some("pi"));
        for machine in ["", "(none)", "localhost"] {
            assert_eq!(public_host("127.0.0.1:4002", machine), None, "{machine}");
        }
    }
}
