//! `/status`: the node's state, with rqlite's key names where the meaning is the same.
//!
//! rqlite keys that do not apply are omitted. Quorlite adds `store.quorlite`, `http.routes`,
//! `http.users` and most of `auto_backups`.

use std::process;
use std::time::Duration;

use serde_json::{Map, Value, json};

use super::metrics;
use crate::api::call::{RouteCall, RouteResult};
use crate::api::cluster::scrub;
use crate::api::encode::dates::format_time;
use crate::api::encode::json::without_nulls;
use crate::api::encode::reply;
use crate::api::guards::memory;
use crate::api::routes::ROUTES;
use crate::api::{Api, RQLITE_VERSION, VERSION};
use crate::common::util::utc;
use crate::common::{auth, duration, os, stats};
use crate::engine;
use crate::node::{DatabaseStatus, Status};

/// Timeout for probing the leader.
const LEADER_TIMEOUT: Duration = Duration::from_millis(500);

/// Returns the status tree, or the part that `key` selects.
pub(in crate::api) fn status(call: &mut RouteCall<'_, '_>) -> RouteResult {
    let tree = tree(call.api);
    Ok(match &call.params.key {
        None => call.json(&tree),
        Some(key) => reply::bytes(select(&tree, key).to_string().into_bytes()),
    })
}

/// Returns the value at a dotted path, or an empty object if there is none.
fn select(tree: &Value, key: &str) -> Value {
    let selected = key.split('.').try_fold(tree, |value, name| value.get(name));
    selected.cloned().unwrap_or_else(|| json!({}))
}

fn tree(api: &Api) -> Value {
    let status = api.node.status().gather();
    let mut tree = Map::new();
    let mut put = |name: &str, value: Value| drop(tree.insert(name.to_owned(), value));
    put("build", json!({ "version": RQLITE_VERSION, "quorlite_version": VERSION }));
    put("cluster", cluster(api, &status));
    put("extensions", json!({ "dir": "", "names": [] }));
    put("http", http(api));
    put("memory", memory::status(&api.requests, metrics::resident_bytes()));
    put("node", node(api));
    put("os", operating_system());
    put("runtime", runtime());
    put("sessions", sessions(api));
    put("settings_differ", json!(api.differences.known()));
    put("store", store(api, &status));
    if let Some(backups) = api.backups() {
        put("auto_backups", backups.status());
    }
    for (key, section) in api.process.sections() {
        put(key, section);
    }
    if let Some(time) = api.process.last_backup() {
        put("last_backup_time", json!(format_time(time)));
    }
    Value::Object(tree)
}

fn sessions(api: &Api) -> Value {
    let status = api.node.sessions().status();
    let limit = |limit: Option<Duration>| duration::print(limit.unwrap_or_default());
    let writer = status.lease_holder.map(|holding| {
        json!({
            "user": holding.sender.user,
            "address": holding.sender.address.to_string(),
            "since": format_time(holding.since),
            "waiting": holding.waiting,
            "waiting_users": holding.waiters,
        })
    });
    json!({
        "kept": status.kept,
        "kept_bytes": status.bytes,
        "writer": writer,
        "idle_timeout": limit(status.limits.idle_max),
        "blocking_idle_timeout": limit(status.limits.blocking_idle_max),
        "blocking_timeout": limit(status.limits.blocking_max),
    })
}

fn cluster(api: &Api, status: &Status) -> Value {
    json!({
        "addr": raft_address(status, &status.cluster.id),
        "api_addr": api.settings.http_address,
        "https": api.settings.tls.is_some().to_string(),
    })
}

fn http(api: &Api) -> Value {
    let (queue, sequence_number) = api.queue.state();
    let (waiting, waiting_max) = api.waiters.usage();
    without_nulls(json!({
        "watch": { "waiting": waiting, "waiting_max": waiting_max },
        "auth": if api.users().is_some() { "enabled" } else { "disabled" },
        "bind_addr": api.settings.http_bind_address,
        "queue": { "_default": {
            "batch_size": queue.batch_size,
            "max_size": queue.capacity,
            "sequence_number": sequence_number,
            "timeout": duration::print(queue.timeout),
        }},
        "routes": ROUTES.iter().map(|route| json!({
            "method": route.method.as_str(),
            "path": route.path.text(),
            "permissions": route.permission_names(),
        })).collect::<Vec<_>>(),
        "tls": tls(api),
        "users": api.settings.users.as_ref().map(|all| users(&all.state())),
        "allow_origin": api.settings.allow_origin,
    }))
}

fn tls(api: &Api) -> Value {
    let Some(tls) = &api.settings.tls else { return json!({ "enabled": "false" }) };
    json!({
        "enabled": "true",
        "cert_file": tls.certificate,
        "key_file": tls.key,
        "ca_file": tls.authorities,
        "client_auth": if tls.verifies_clients { "RequireAndVerifyClientCert" } else { "NoClientCert" },
        "client_verify_cn": tls.common_name,
        "next_protos": ["http/1.1", "http/1.0"],
    })
}

/// Describes the users file without revealing any user.
fn users(state: &auth::State) -> Value {
    without_nulls(json!({
        "path": state.path,
        "count": state.users,
        "loaded_at": format_time(state.loaded),
        "refused_at": state.refused.as_ref().map(|(when, _)| format_time(*when)),
        "refused": state.refused.as_ref().map(|(_, error)| error),
    }))
}

fn node(api: &Api) -> Value {
    json!({
        "current_time": format_time(os::wall_clock()),
        "start_time": format_time(api.process.start_time()),
        "uptime": duration::print(api.process.uptime()),
    })
}

fn operating_system() -> Value {
    let path = std::env::current_exe().ok();
    json!({
        "executable": path.map_or_default(|path| path.display().to_string()),
        "hostname": rustix::system::uname().nodename().to_string_lossy(),
        "page_size": rustix::param::page_size(),
        "pid": process::id(),
        "ppid": std::os::unix::process::parent_id(),
    })
}

fn runtime() -> Value {
    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    json!({
        "GOARCH": match std::env::consts::ARCH {
            "x86_64" => "amd64",
            "aarch64" => "arm64",
            other => other,
        },
        "GOMAXPROCS": processors,
        "GOOS": std::env::consts::OS,
        "num_cpu": processors,
        "optimised": crate::common::util::build::IS_OPTIMISED,
        "version": "rust",
        "resident_bytes": metrics::resident_bytes(),
    })
}

fn store(api: &Api, status: &Status) -> Value {
    // Report only a reachable leader, to agree with /readyz.
    let leader = match status.cluster.leader.as_deref() {
        Some(leader) if api.peers.reach_leader(LEADER_TIMEOUT) == Some(Ok(())) => leader,
        _ => "",
    };
    let has_cdc = api.node.entries().outbox().is_some();
    let mut store = json!({
        "addr": raft_address(status, &status.cluster.id),
        "apply_timeout": duration::print(api.settings.apply_timeout),
        "cdc": { "enabled": has_cdc, "registered": has_cdc },
        "db_applied_index": status.applied.index,
        "db_conf": { "fk_constraints": status.database.foreign_keys },
        "dir": status.directory,
        "dir_size": status.directory_bytes,
        "dir_size_friendly": format_size(status.directory_bytes),
        "fsm_index": status.applied.index,
        "fsm_term": status.applied.term,
        "fsm_update_time": format_unix_ms(status.applied_unix_milliseconds),
        "leader": { "addr": raft_address(status, leader), "node_id": leader },
        "local_past": undo_log(api),
        "node_id": status.cluster.id,
        "nodes": status.cluster.members.values().map(|member| json!({
            "id": member.id,
            "addr": member.raft_address,
            "suffrage": if member.is_voter { "voter" } else { "nonvoter" },
        })).collect::<Vec<_>>(),
        "open": true,
        "quorlite": quorlite(api, status),
        "raft": raft(api, status),
        "ready": status.is_caught_up
            && status.fault.is_none()
            && api.node.health().damage().is_none(),
        "snapshot_store": snapshot_store(status),
        "sqlite3": sqlite3(&status.database),
    });
    if let Some(copy) = api.node.raft().incoming_copy() {
        store["quorlite"]["incoming_snapshot"] =
            json!({ "from": copy.from, "received": copy.received, "bytes": copy.bytes });
    }
    for (name, value) in &api.settings.store {
        store[*name] = value.clone();
    }
    store
}

fn undo_log(api: &Api) -> Value {
    let log = api.node.time_travel().undo_log();
    let (limits, oldest) = (log.limits(), log.oldest());
    json!({
        "enabled": limits.is_on(),
        "bytes": log.bytes(),
        "bytes_max": limits.bytes_max,
        "keep": duration::print(limits.keep),
        "oldest_entry": oldest.map(|point| point.entry),
        "oldest_time": oldest.map(|point| format_unix_ms(point.time)),
        "oldest_unix_ms": oldest.map(|point| point.time),
    })
}

/// Builds the fields that rqlite does not have.
fn quorlite(api: &Api, status: &Status) -> Value {
    let (sql_time, warning) = api.node.database().sql_time();
    json!({
        "clock": { "sql_time": format_unix_ms(sql_time), "warning": warning },
        "disk": {
            "free_bytes": status.disk.free_bytes,
            "free_bytes_min": status.disk.free_bytes_min,
            "is_short": status.disk.is_short,
            "reserve_bytes": status.disk.reserve_bytes,
            "reserve_held": status.disk.is_reserve_held,
        },
        "fault": status.fault,
        "lost_writes": api.node.monitor().lost_writes(),
        "caught_up": status.is_caught_up,
        "priority": api.node.admin().priority(),
        "written": written(),
        "log_start_index": status.log_start.index,
        "log_start_term": status.log_start.term,
        "read_faults": {
            "count": status.read_faults.count,
            "last": status.read_faults.last.as_ref().map(|(at, text)| json!({
                "age": duration::print(at.elapsed()),
                "error": text,
            })),
        },
        "readers": {
            "open": status.database.readers_open,
            "busy": status.database.readers_busy,
        },
        "backups": {
            "running": status.backups.running,
            "ended": status.backups.ended,
            "oldest_age": duration::print(status.backups.oldest_age),
            "wal_bytes_max": status.backups.wal_bytes_max,
            "age_max": duration::print(status.backups.age_max),
            "free_bytes_min": status.backups.free_bytes_min,
        },
        "scrub": scrub::describe(api),
    })
}

/// Bytes written to disk since startup, by purpose.
fn written() -> Value {
    let rows = stats::snapshot().filter(|(row, _)| row.group == stats::WRITTEN);
    rows.map(|(row, value)| (row.key, value)).collect::<Value>()
}

fn raft(api: &Api, status: &Status) -> Value {
    let is_voter = status.cluster.own().is_some_and(|member| member.is_voter);
    let members = status.cluster.members.values().map(|member| {
        let suffrage = if member.is_voter { "Voter" } else { "Nonvoter" };
        format!("{{Suffrage:{suffrage} ID:{} Address:{}}}", member.id, member.raft_address)
    });
    json!({
        "applied_index": status.applied.index,
        "bytes_in_flight": status.bytes_in_flight,
        "commit_index": status.commit_index,
        "fsm_pending": status.commit_index.saturating_sub(status.applied.index),
        "last_log_index": status.last.index,
        "last_log_term": status.last.term,
        "last_snapshot_index": status.checkpoint.index,
        "last_snapshot_term": status.checkpoint.term,
        "latest_configuration": format!("[{}]", members.collect::<Vec<_>>().join(" ")),
        "latest_configuration_index": status.membership_index,
        "log_size": status.log_bytes,
        "log_size_friendly": format_size(status.log_bytes),
        "num_peers": status.cluster.members.len().saturating_sub(1),
        "peers": peers(api),
        "state": status.role,
        "term": status.term,
        "voter": is_voter,
    })
}

/// Replication state of the other members, by id.
fn peers(api: &Api) -> Value {
    let peers = api.node.raft().peers().into_iter().map(|peer| {
        let link = peer.link;
        let value = json!({
            "addr": link.address,
            "appends": link.appends,
            "bodies_waiting": link.bodies_waiting,
            "bytes_sent": link.bytes_sent,
            "dropped": link.dropped,
            "failures": link.failures,
            "messages": link.messages,
            "reachable": link.is_reachable.unwrap_or(false),
            "match_index": peer.matched,
            "last_contact": link.last_contact.map(duration::print),
            "last_error": link.last_error,
            "snapshot": link.snapshot.map(|(sent, bytes)| json!({ "sent": sent, "bytes": bytes })),
        });
        (peer.id, without_nulls(value))
    });
    Value::Object(peers.collect())
}

/// Reports the database file as the only snapshot, once there has been a checkpoint.
fn snapshot_store(status: &Status) -> Value {
    let name = format!("{}-{}", status.checkpoint.term, status.checkpoint.index);
    let snapshots = if status.checkpoint.index == 0 { vec![] } else { vec![name] };
    json!({
        "dir": status.directory,
        "dir_size": status.database.bytes,
        "snapshots": snapshots,
    })
}

fn sqlite3(database: &DatabaseStatus) -> Value {
    json!({
        "compile_options": database.compile_options,
        "db_size": database.bytes,
        "db_size_friendly": format_size(database.bytes),
        "extensions": engine::run::extensions::names(),
        "last_modified": format_unix_ms(database.modified_unix_milliseconds),
        "mem_stats": {
            "freelist_count": database.freelist_count,
            "page_count": database.page_count,
            "page_size": database.page_size,
        },
        "path": database.path,
        "pragmas": { "ro": database.reader_pragmas, "rw": database.writer_pragmas },
        "size": database.page_size.saturating_mul(database.page_count),
        "version": database.version,
        "wal_size": database.wal_bytes,
    })
}

fn raft_address<'s>(status: &'s Status, id: &str) -> &'s str {
    status.cluster.members.get(id).map_or("", |member| member.raft_address.as_str())
}

fn format_unix_ms(milliseconds: i64) -> String {
    utc::rfc3339(i128::from(milliseconds) * 1_000_000).unwrap_or_default()
}

/// Formats a size in powers of 1024, such as `4.2 MB`.
pub(super) fn format_size(bytes: u64) -> String {
    const UNITS: &[&str] = &["KB", "MB", "GB", "TB"];
    let mut unit = "B";
    let mut tenths = bytes.saturating_mul(10);
    for larger in UNITS {
        if tenths < 10_240 {
            break;
        }
        tenths /= 1024;
        unit = larger;
    }
    match (tenths / 10, tenths % 10) {
        (whole, 0) => format!("{whole} {unit}"),
        (whole, tenth) => format!("{whole}.{tenth} {unit}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_selects_a_part_of_the_tree() {
        let tree = json!({ "store": { "raft": { "state": "Leader" } }, "n": 1 });
        assert_eq!(select(&tree, "store.raft.state").to_string(), "\"Leader\"");
        assert_eq!(select(&tree, "store.raft").to_string(), r#"{"state":"Leader"}"#);
        assert_eq!(select(&tree, "n").to_string(), "1");
        for key in ["", "nothing", "store.nothing.more", "n.x", "store."] {
            assert_eq!(select(&tree, key).to_string(), "{}", "{key}");
        }
    }

    #[test]
    fn sizes_are_formatted_with_units() {
        for (bytes, text) in [
            (0, "0 B"),
            (1023, "1023 B"),
            (1024, "1 KB"),
            (1536, "1.5 KB"),
            (4_400_000, "4.1 MB"),
            (u64::MAX, "1677721.5 TB"),
        ] {
            assert_eq!(format_size(bytes), text);
        }
    }
}
