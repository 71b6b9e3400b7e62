//! Describes a change to a record of the cluster state (a user, backup target or setting) for the
//! server's log output. A description shows only values that cannot be secrets.

use serde_json::{Map, Value};

/// Returns a phrase such as `changed the user "app": password`, or `None` for internal records such
/// as locks.
pub(super) fn describe(key: &str, old: &Value, new: &Value) -> Option<String> {
    let (kind, name) = key.split_once('/')?;
    let noun = match kind {
        "user" | "target" => kind,
        "value" => "setting",
        "accepted" if new.is_null() => return Some(format!("unaccepted the finding {name}")),
        "accepted" => return Some(format!("accepted the finding {name}")),
        "past" => return Some("made the members forget their local past".to_owned()),
        _ => return None,
    };
    let is_absent = |record: &Value| record.is_null() || record["is_removed"] == true;
    if is_absent(new) {
        return Some(format!("removed the {noun} {name:?}"));
    }
    if kind == "value" {
        let value = &new["value"];
        let shown = if value.is_object() { "an endpoint".to_owned() } else { value.to_string() };
        return Some(format!("set {name} to {shown}"));
    }
    let perms = || format!("perms={}", new["perms"]);
    if is_absent(old) {
        // A user from a host's users file gets a record only when first changed, so "added" could
        // be wrong.
        let more = if kind == "user" { format!(": {}", perms()) } else { String::new() };
        return Some(format!("given the cluster the {noun} {name:?}{more}"));
    }
    let dropped = fields(old).filter(|field| new.get(field).is_none());
    let changed = fields(new).filter(|field| old[field] != new[field]).chain(dropped);
    let show = |field: &String| match (kind, field.as_str()) {
        ("user", "perms") => perms(),
        _ => field.escape_debug().to_string(),
    };
    Some(format!(
        "changed the {noun} {name:?}: {}",
        changed.map(show).collect::<Vec<_>>().join(", ")
    ))
}

fn fields(record: &Value) -> impl Iterator<Item = &String> {
    record.as_object().into_iter().flat_map(Map::keys)
}
