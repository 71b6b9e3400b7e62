//! Derives each component's settings from the configuration.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use serde_json::{Value, json};

use super::parts::Parts;
use crate::api;
use crate::config::extras::Extras;
use crate::config::{Also, Config, Secret};
use crate::db;
use crate::duration;
use crate::http;
use crate::memory;
use crate::node;
use crate::os;
use crate::transport;

pub(super) fn node(config: &Config, parts: &Parts, restores: bool) -> node::Settings {
    let disk = config.disk.on_disk_of(os::disk_bytes(&config.folder));
    node::Settings {
        directory: config.folder.clone(),
        id: config.node_id.clone(),
        raft_address: config.raft_advertised.to_string(),
        http_address: config.http_advertised.to_string(),
        foreign_keys: config.foreign_keys,
        readers_max: config.readers_max.unwrap_or(0),
        checkpoint_entries: config.checkpoint.entries_max,
        checkpoint_wal_bytes: config.checkpoint.wal_bytes_max.unwrap_or(0),
        checkpoint_interval: config.checkpoint.interval,
        // Raft here uses one timeout both for a silent leader and for a failed election.
        election_timeout: config.raft.election.max(config.raft.heartbeat),
        vacuum_interval: config.auto_vacuum_interval.unwrap_or_default(),
        optimize_interval: config.auto_optimize_interval.unwrap_or_default(),
        backups_max: config.limits.backups_max,
        restores,
        backup_limits: db::snapshot::Limits {
            wal_bytes_max: config.backup.wal_bytes_max,
            age_max: config.backup.age_max.unwrap_or(Duration::MAX),
            free_bytes_min: config.backup.free_bytes_min,
        },
        scrub: node::ScrubSettings { interval: config.scrub.interval, rate: config.scrub.rate },
        disk: node::DiskLimits {
            free_bytes_min: disk.free_bytes_min,
            reserve_bytes: disk.reserve_bytes,
        },
        cluster: cluster(config, parts),
    }
}

/// File descriptors per database connection.
const FILES_PER_READER: usize = 3;

/// File descriptors reserved for the log, database, backups and connections to other nodes.
const FILES_OF_OUR_OWN: usize = 256;

/// Headers that every client may send, however small the budget. Each connection can hold them.
const HEADERS_BYTES_MIN: usize = 16 << 10;

/// Limits of the client listener, given the open-file limit. Writes fail without free descriptors,
/// so this lowers the connection limit if needed.
pub(super) fn clients(config: &Config, extras: &Extras, files_max: usize) -> http::Limits {
    let readers = config.readers_max.unwrap_or(0) * FILES_PER_READER;
    let others = FILES_OF_OUR_OWN + readers + memory::shares().node_connections();
    let room = files_max.saturating_sub(others).max(files_max / 4);
    let covered = if extras.names_connections { usize::MAX } else { memory::shares().connections };
    let asked = config.limits.connections_max.min(covered);
    if asked > room {
        log::warn!(
            "only {room} connections of clients are taken at a time rather than {asked}, because \
             this process may have no more than {files_max} files open (ulimit -n)"
        );
    }
    let usual = http::Limits::default();
    http::Limits {
        connections_max: asked.min(room),
        connections_per_address_max: config.limits.connections_per_address_max,
        headers_bytes_max: memory::scaled(usual.headers_bytes_max).max(HEADERS_BYTES_MIN),
        ..usual
    }
}

/// Limits of the listener for other nodes. They are few and known, and may share an address.
pub(super) fn nodes() -> http::Limits {
    let connections_max = memory::shares().node_connections();
    http::Limits {
        connections_max,
        connections_per_address_max: connections_max,
        ..http::Limits::default()
    }
}

fn cluster(config: &Config, parts: &Parts) -> node::ClusterSettings {
    // The node recognises itself in the join list by its advertised address.
    let called = |address| {
        if address == &config.raft_address { &config.raft_advertised } else { address }
    };
    let new_id = super::lan::new_id(config);
    let config = &config.cluster;
    let join = config.join.iter().map(|address| called(address).to_string());
    node::ClusterSettings {
        join: join.chain(config.join_urls.iter().cloned()).collect(),
        discovery: parts.discovery.as_ref().map(|service| service.discovery.clone()),
        new_id,
        waits_for_names: config.waits_for_names,
        join_attempts: config.join_attempts,
        join_interval: config.join_interval,
        bootstrap_expect: config.bootstrap_expect,
        bootstrap_expect_timeout: config.bootstrap_expect_timeout,
        is_voter: config.is_voter,
        steps_down_on_stop: config.steps_down_on_stop,
        stops_when_removed: config.stops_when_removed,
        leaves_on_stop: config.leaves_on_stop,
        reap_voters_after: config.reap_voters_after,
        reap_replicas_after: config.reap_replicas_after,
        connect_timeout: config.connect_timeout,
        secret: config.secret.as_ref().map(secret),
        tls: parts.encryption.caller.clone(),
        join_as: parts.join_as.clone(),
    }
}

fn secret(secret: &Secret) -> transport::Secret {
    let own = transport::Secret::new(secret.bytes());
    match secret.also() {
        None => own,
        Some(Also::Nothing) => own.or_none(),
        Some(Also::Other(bytes)) => own.or(&transport::Secret::new(bytes)),
    }
}

pub(super) fn api(config: &Config, parts: &Parts) -> api::Settings {
    api::Settings {
        http_address: config.http_advertised.to_string(),
        http_bind_address: config.http_address.to_string(),
        tls: config.http_tls.identity.as_ref().map(|identity| api::TlsShown {
            certificate: identity.certificate.display().to_string(),
            key: identity.key.display().to_string(),
            authorities: shown(config.http_tls.authorities.as_deref()),
            verifies_clients: config.http_tls.verifies_clients,
            common_name: config.http_tls.client_common_name.clone().unwrap_or_default(),
        }),
        allow_origin: config.allow_origin.clone(),
        apply_timeout: config.raft.apply.unwrap_or(Duration::MAX),
        queue: api::QueueSettings {
            capacity: config.queue.capacity,
            batch_size: config.queue.batch_size,
            timeout: config.queue.timeout,
            transaction: config.queue.transaction,
        },
        secret: config.cluster.secret.as_ref().map(|secret| {
            let secret = transport::Secret::new(secret.bytes());
            let value = secret.header().to_owned();
            api::forward::SecretHeader { name: transport::SECRET_HEADER, value }
        }),
        hosts: hosts(config),
        limits: api::Limits {
            body_bytes_max: config.limits.body_bytes_max,
            held_bytes_max: config.limits.held_bytes_max.unwrap_or(u64::MAX),
            statements_max: config.limits.statements_max,
            query_time_max: config.limits.query_time_max,
            write_time_max: config.limits.write_time_max,
            result_bytes_max: config.limits.result_bytes_max.unwrap_or(0),
        },
        caller: parts.encryption.caller.clone(),
        users: parts.users.clone(),
        store: store(config),
        backups: parts.backup_board(),
    }
}

/// The host names accepted on the HTTP address.
pub(super) fn hosts(config: &Config) -> api::Hosts {
    if config.users.file.is_some() || config.http_tls.identity.is_some() {
        return api::Hosts::all();
    }
    names(config)
}

/// The host names accepted on the Raft address.
pub(super) fn hosts_of_nodes(config: &Config) -> api::Hosts {
    if config.node_tls.identity.is_some() { api::Hosts::all() } else { names(config) }
}

fn names(config: &Config) -> api::Hosts {
    let own = [
        &config.http_address,
        &config.http_advertised,
        &config.raft_address,
        &config.raft_advertised,
    ];
    let given = own.into_iter().chain(&config.cluster.join).map(|address| address.host.clone());
    let page = config.allow_origin.iter().filter_map(|origin| match origin.as_str() {
        "*" => Some("*"),
        origin => origin.split_once("://").map(|(_, authority)| authority),
    });
    let page = page.map(|authority| authority.split(':').next().unwrap_or_default().to_owned());
    let machine = rustix::system::uname().nodename().to_string_lossy().into_owned();
    api::Hosts::new(given.chain(page).chain(config.allowed_hosts.iter().cloned()).chain([machine]))
}

fn shown(path: Option<&Path>) -> String {
    path.map(|path| path.display().to_string()).unwrap_or_default()
}

/// The settings that `/status` shows, under rqlite's keys.
fn store(config: &Config) -> BTreeMap<&'static str, Value> {
    let span = |span: Duration| json!(duration::print(span));
    [
        ("addr", json!(config.raft_advertised.to_string())),
        ("apply_timeout", span(config.raft.apply.unwrap_or_default())),
        ("election_timeout", span(config.raft.election)),
        ("heartbeat_timeout", span(config.raft.heartbeat)),
        ("snapshot_interval", span(config.checkpoint.interval)),
        ("snapshot_threshold", json!(config.checkpoint.entries_max)),
    ]
    .into()
}
