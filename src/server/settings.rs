//! Translates the parsed command line (`Config`) into the settings of each component: the node, the
//! API and the two listeners.
//!
//! It also computes and installs the process-wide memory budget, which must happen before the node
//! opens its database.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};

use super::ServerError;
use super::components::Components;
use super::process_flags::install_once;
use crate::common::config::{Also, Config, DiskLimits, Queue, Secret};
use crate::common::findings::warn_until_restart;
use crate::common::memory::{self, BudgetOptions, MemoryShares};
use crate::common::{duration, http, os};
use crate::engine;
use crate::integrations::cdc::CDC_BYTES;
use crate::recovery::backup::BackupNeeds;
use crate::replication::transport;
use crate::{api, node};

const MIB: u64 = 1 << 20;

/// The number of pages in the largest SQLite page cache, which is that of the write connection.
const CACHE_PAGES: usize = 1024;

/// The smallest page cache. Fewer pages would not hold the upper b-tree levels of a few tables.
const CACHE_PAGES_MIN: usize = 32;

/// The largest block that malloc reuses under a small budget. Larger blocks would leave gaps in the
/// heap, which stay resident and which the budget does not account for.
const SMALL_REUSED_BYTES: i32 = 256 << 10;

/// Builds the node's settings. `restores` is true if a backup of `-auto-restore` is waiting to be
/// loaded.
pub(super) fn node(config: &Config, components: &Components, restores: bool) -> node::Settings {
    let DiskLimits { free_bytes_min, reserve_bytes } =
        config.disk.for_disk_size(os::disk_bytes(&config.folder));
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
        backup_limits: engine::export::snapshot::Limits {
            wal_bytes_max: config.backup.wal_bytes_max,
            age_max: config.backup.age_max.unwrap_or(Duration::MAX),
            free_bytes_min: config.backup.free_bytes_min,
        },
        scrub: node::ScrubSettings { interval: config.scrub.interval, rate: config.scrub.rate },
        disk: node::DiskLimits { free_bytes_min, reserve_bytes },
        cluster: cluster(config, components),
    }
}

/// File descriptors per database connection.
const FILES_PER_READER: usize = 3;

/// File descriptors reserved for the log, database, backups and connections to other nodes.
const RESERVED_FILES: usize = 256;

/// The size of headers that every client may send, however small the budget. Each connection's
/// share of memory can hold this much.
const HEADERS_BYTES_MIN: usize = 16 << 10;

/// Limits of the client listener, given the open-file limit. Writes fail without free descriptors,
/// so this lowers the connection limit if needed.
pub(super) fn clients(config: &Config, files_max: usize) -> http::Limits {
    let readers = config.readers_max.unwrap_or(0) * FILES_PER_READER;
    let others = RESERVED_FILES + readers + memory::shares().node_connections();
    let available = files_max.saturating_sub(others).max(files_max / 4);
    let covered =
        if config.has_connection_limit { usize::MAX } else { memory::shares().connections };
    let requested = config.limits.connections_max.min(covered);
    if requested > available {
        let text = format!(
            "only {available} connections of clients are taken at a time rather than {requested}, because \
             this process may have no more than {files_max} files open (ulimit -n)"
        );
        warn_until_restart(&text, "raise that limit, or lower -http-max-conns");
    }
    let usual = http::Limits::default();
    http::Limits {
        connections_max: requested.min(available),
        connections_per_address_max: config.limits.connections_per_address_max,
        headers_bytes_max: memory::scaled(usual.headers_bytes_max).max(HEADERS_BYTES_MIN),
        ..usual
    }
}

/// Limits of the listener for other nodes. They are few and known, and may share an address.
pub(super) fn nodes() -> http::Limits {
    let (max, usual) = (memory::shares().node_connections(), http::Limits::default());
    http::Limits { connections_max: max, connections_per_address_max: max, ..usual }
}

fn cluster(config: &Config, components: &Components) -> node::ClusterSettings {
    // The node recognises itself in the join list by its advertised address.
    let to_advertised = |address| {
        if address == &config.raft_address { &config.raft_advertised } else { address }
    };
    let new_id = super::addresses::new_id(config);
    let config = &config.cluster;
    let join = config.join.iter().map(|address| to_advertised(address).to_string());
    node::ClusterSettings {
        join: join.chain(config.join_urls.iter().cloned()).collect(),
        discovery: components.discovery.as_ref().map(|service| service.discovery.clone()),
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
        keys: components.keys.clone(),
        allows_cleartext: config.allows_cleartext,
        tls: components.caller.clone(),
        join_as: components.join_as.clone(),
    }
}

fn secret(secret: &Secret) -> transport::Secret {
    let primary = transport::Secret::new(secret.bytes());
    match secret.also() {
        None => primary,
        Some(Also::Nothing) => primary.or_none(),
        Some(Also::Other(bytes)) => primary.or(&transport::Secret::new(bytes)),
    }
}

pub(super) fn api(config: &Config, components: &Components) -> api::Settings {
    let Queue { capacity, batch_size, timeout, transaction } = config.queue;
    let tls = &config.http_tls;
    let is_guarded = config.users.file.is_some() || tls.identity.is_some();
    api::Settings {
        http_address: config.http_advertised.to_string(),
        http_bind_address: config.http_address.to_string(),
        tls: tls.identity.as_ref().map(|identity| api::TlsShown {
            certificate: identity.certificate.display().to_string(),
            key: identity.key.display().to_string(),
            authorities: tls.authorities.clone().unwrap_or_default().display().to_string(),
            verifies_clients: tls.verifies_clients,
            common_name: tls.client_common_name.clone().unwrap_or_default(),
        }),
        allow_origin: config.allow_origin.clone(),
        apply_timeout: config.raft.apply.unwrap_or(Duration::MAX),
        queue: api::QueueSettings { capacity, batch_size, timeout, transaction },
        secret: config.cluster.secret.as_ref().map(|secret| {
            let secret = transport::Secret::new(secret.bytes());
            let value = secret.header().to_owned();
            api::forward::SecretHeader { name: transport::SECRET_HEADER, value }
        }),
        hosts: if is_guarded { api::Hosts::all() } else { known_hosts(config) },
        limits: api::Limits {
            body_bytes_max: config.limits.body_bytes_max,
            held_bytes_max: config.limits.held_bytes_max.unwrap_or(u64::MAX),
            forwarded_bytes_max: config.limits.forwarded_bytes_max.unwrap_or(u64::MAX),
            statements_max: config.limits.statements_max,
            query_time_max: config.limits.query_time_max,
            write_time_max: config.limits.write_time_max,
            result_bytes_max: config.limits.result_bytes_max.unwrap_or(0),
        },
        caller: components.caller.clone(),
        users: components.users.clone(),
        store: store(config),
        backups: Some(components.backups.handle.clone()),
    }
}

/// The values of the `Host` header that are accepted on the Raft address.
pub(super) fn hosts_of_nodes(config: &Config) -> api::Hosts {
    if config.node_tls.identity.is_some() { api::Hosts::all() } else { known_hosts(config) }
}

/// The host names by which this node may be addressed, according to its flags and the machine's
/// name.
fn known_hosts(config: &Config) -> api::Hosts {
    let Config { http_address, http_advertised, raft_address, raft_advertised, .. } = config;
    let addresses = [http_address, http_advertised, raft_address, raft_advertised];
    let given =
        addresses.into_iter().chain(&config.cluster.join).map(|address| address.host.clone());
    let page = config.allow_origin.iter().filter_map(|origin| match origin.as_str() {
        "*" => Some("*"),
        origin => origin.split_once("://").map(|(_, authority)| authority),
    });
    let page = page.map(|authority| authority.split(':').next().unwrap_or_default().to_owned());
    let machine = rustix::system::uname().nodename().to_string_lossy().into_owned();
    api::Hosts::new(given.chain(page).chain(config.allowed_hosts.iter().cloned()).chain([machine]))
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

/// Installs the memory budget. Fails if `-memory-max` is less than this node needs.
pub(super) fn install_budget(config: &Config, components: &Components) -> Result<(), ServerError> {
    let machine = os::MachineMemory::read();
    let needs_with = |backups| needs(config, components, backups);
    let available = config.memory_bytes_max.unwrap_or(MemoryShares::bytes_max(&machine));
    let fit = |backups| MemoryShares::new(&machine, needs_with(backups)).bytes_min <= available;
    let needs = needs_with(components.backups.budget(fit));
    let shares = MemoryShares::new(&machine, needs);
    if let Some(requested) =
        config.memory_bytes_max.filter(|requested| *requested < shares.bytes_min)
    {
        let least = shares.bytes_min / MIB;
        let reason = if needs.permanent_bytes + needs.block_bytes > 0 {
            "; it needs less without passwords in argon2id (use bcrypt), a bucket, an archive or CDC"
        } else {
            ""
        };
        return Err(ServerError(format!(
            "-memory-max is {requested} bytes, and this node needs at least {least}M{reason}"
        )));
    }
    log::info!("the memory budget is {} MiB (-memory-max)", shares.bytes / MIB);
    let bytes_max = MemoryShares::bytes_max(&machine);
    if shares.bytes > bytes_max {
        let text = format!(
            "this process may have only {} MiB, so it can be killed before it reaches its budget",
            bytes_max / MIB
        );
        warn_until_restart(&text, "lower -memory-max, or give the node more memory");
    }
    let (requested, covered) = (config.limits.connections_max, shares.connections);
    if config.has_connection_limit && shares.is_small() && requested > covered {
        let text = format!(
            "the memory budget covers {covered} connections, not the {requested} of -http-max-conns"
        );
        warn_until_restart(&text, "omit that flag, or raise -memory-max");
    }
    install_once("-memory-max", &config.memory_bytes_max, || {
        install_shares(shares, &machine);
        Ok(())
    })?;
    engine::temporary_vfs::keep_files_in(&config.folder);
    Ok(())
}

fn install_shares(shares: MemoryShares, machine: &os::MachineMemory) {
    // A third is added because the default budget is three quarters of a machine's memory.
    os::limit_arenas_for(shares.bytes.saturating_add(shares.bytes / 3), machine);
    http::limit_threads(shares.stacks);
    memory::install(shares);
    if shares.is_small() {
        os::reuse_blocks_up_to(SMALL_REUSED_BYTES);
        let pages = memory::scaled(CACHE_PAGES).max(CACHE_PAGES_MIN);
        engine::run::heap::limit_caches(i32::try_from(pages).unwrap_or(i32::MAX));
    }
    if engine::run::heap::draw_from_budget().is_none() {
        log::warn!("another library has started SQLite, so its heap has no limit");
    }
}

/// Collects the parts of the configuration that affect the memory budget.
fn needs(config: &Config, components: &Components, backups: BackupNeeds) -> BudgetOptions {
    let cdc = if components.cdc.is_some() { CDC_BYTES as u64 } else { 0 };
    let hash = components.users.as_ref().map_or(0, |users| users.hash_bytes());
    BudgetOptions {
        bytes: config.memory_bytes_max,
        is_encrypted: config.http_tls.identity.is_some(),
        permanent_bytes: backups.archive_bytes + cdc,
        block_bytes: hash.max(backups.part_bytes),
    }
}
