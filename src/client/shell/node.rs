//! The shell's dot-commands about nodes and the cluster, such as `.status`, `.nodes` and `.remove`.
//!
//! They print JSON as rqlite's shell does: indented `key: value` lines, and arrays in Go's syntax.

use std::collections::BTreeMap;
use std::io::{self, BufWriter, Write};

use serde_json::json;
use serde_json::value::RawValue;

use super::{Shell, ShellError, ShellResult, format_http_error, usage};
use crate::client::connection::{
    BadAddress, Client, ConnectionSettings, PasswordScope, Scheme, read_url,
};
use crate::client::failure::{Failure, Status};
use crate::client::node::NodeStatus;
use crate::common::os::fs::File;

/// The endpoints that `.sysdump` fetches from every node.
const SYSDUMP_TARGETS: [&str; 4] = ["status?pretty", "nodes?pretty", "readyz", "debug/vars"];

/// The separator above each response.
const SYSDUMP_RULE: &str = "=========================================";

pub(super) fn status(shell: &mut Shell<'_>, argument: &str) -> ShellResult {
    if !shell.session.output.is_terminal() || argument.eq_ignore_ascii_case("all") {
        return print(shell, "status");
    }
    match NodeStatus::from_json(&shell.get("status")?.json()?) {
        Some(status) => shell.print_line(&format!("{}\nAll values: .status all", status.summary())),
        None => print(shell, "status"),
    }
}

pub(super) fn expvar(shell: &mut Shell<'_>, _: &str) -> ShellResult {
    print(shell, "debug/vars")
}

pub(super) fn nodes(shell: &mut Shell<'_>, argument: &str) -> ShellResult {
    print(shell, if argument.eq_ignore_ascii_case("all") { "nodes?nonvoters" } else { "nodes" })
}

fn print(shell: &mut Shell<'_>, target: &str) -> ShellResult {
    let bytes = shell.get(target)?.bytes()?;
    let members: JsonMembers<'_> = serde_json::from_slice(&bytes).map_err(malformed)?;
    Ok(write_tree(&mut shell.session.output, &members, 0)?)
}

pub(super) fn leader(shell: &mut Shell<'_>, _: &str) -> ShellResult {
    let bytes = shell.get("nodes?nonvoters")?.bytes()?;
    let mut nodes: JsonMembers<'_> = serde_json::from_slice(&bytes).map_err(malformed)?;
    nodes.retain(|_, node| {
        let members: Option<JsonMembers<'_>> = serde_json::from_str(node.get()).ok();
        members.is_some_and(|all| all.get("leader").is_some_and(|is| is.get() == "true"))
    });
    if nodes.is_empty() {
        return Err(Failure::not_ready("no leader found").into());
    }
    Ok(write_tree(&mut shell.session.output, &nodes, 0)?)
}

pub(super) fn ready(shell: &mut Shell<'_>, _: &str) -> ShellResult {
    let response = shell.session.client.get("readyz")?;
    match response.status {
        200 => shell.print_line("ready"),
        401 => Err(Failure::new(Status::Unauthorised, "unauthorized").into()),
        _ => shell.print_line("not ready"),
    }
}

pub(super) fn extensions(shell: &mut Shell<'_>, _: &str) -> ShellResult {
    let bytes = shell.get("status?key=extensions")?.bytes()?;
    let members: JsonMembers<'_> = serde_json::from_slice(&bytes).map_err(malformed)?;
    let Some(names) = members.get("names") else { return Ok(()) };
    // A server without extensions may return null.
    let names: Option<Vec<String>> = serde_json::from_str(names.get()).map_err(malformed)?;
    names.iter().flatten().try_for_each(|name| shell.print_line(name))
}

/// `route` is `remove`, `promote` or `demote`.
pub(super) fn change_member(
    shell: &mut Shell<'_>,
    method: &'static str,
    route: &str,
    id: &str,
) -> ShellResult {
    if id.is_empty() {
        return Err(usage(format!("please specify the ID of the node to {route}")));
    }
    let json = json!({ "id": id }).to_string();
    shell
        .send_change(method, route, json.as_bytes())?
        .successful_with(format_http_error)?
        .bytes()?;
    Ok(())
}

pub(super) fn snapshot(shell: &mut Shell<'_>, argument: &str) -> ShellResult {
    let invalid = |_| usage(format!("invalid trailing logs value: {argument}"));
    let target = match argument {
        "" => "snapshot".to_owned(),
        count => format!("snapshot?trailing_logs={}", count.parse::<u64>().map_err(invalid)?),
    };
    shell.send_change("POST", &target, b"")?.successful_with(format_http_error)?.bytes()?;
    Ok(())
}

pub(super) fn reap(shell: &mut Shell<'_>, _: &str) -> ShellResult {
    let bytes =
        shell.send_change("POST", "reap", b"")?.successful_with(format_http_error)?.bytes()?;
    let reaped: JsonMembers<'_> = serde_json::from_slice(&bytes).map_err(malformed)?;
    let count = |name| reaped.get(name).map_or("0", |count| count.get());
    let (snapshots, wals) = (count("snapshots_reaped"), count("wals_checkpointed"));
    let text = format!("snapshots reaped: {snapshots}, WALs checkpointed: {wals}");
    shell.print_line(&text)
}

pub(super) fn stepdown(shell: &mut Shell<'_>, argument: &str) -> ShellResult {
    let json =
        if argument.is_empty() { String::new() } else { json!({ "id": argument }).to_string() };
    let response = shell.send_change("POST", "leader?wait", json.as_bytes())?;
    response.successful_with(|line, _| format!("server responded with {line}"))?.bytes()?;
    Ok(())
}

pub(super) fn sysdump(shell: &mut Shell<'_>, argument: &str) -> ShellResult {
    if argument.is_empty() {
        return Err(usage("please specify an output file for the sysdump"));
    }
    let bytes = shell.get("nodes?nonvoters")?.bytes()?;
    let nodes: JsonMembers<'_> = serde_json::from_slice(&bytes).map_err(malformed)?;
    let failed = |error| Failure::local(argument, &error);
    let mut file = BufWriter::new(File::create(argument).map_err(failed)?);
    for node in nodes.values() {
        let members: JsonMembers<'_> = serde_json::from_str(node.get()).map_err(malformed)?;
        // An unreachable node has no API address.
        let Some(url) = members.get("api_addr") else { continue };
        let url: String = serde_json::from_str(url.get()).map_err(malformed)?;
        let settings = match settings_for_node(&shell.session.client, &url) {
            Ok(settings) => settings,
            Err(error) => {
                writeln!(file, "\n{SYSDUMP_RULE}\nURL: {url}\nStatus: not asked: {error}\n")
                    .map_err(failed)?;
                continue;
            }
        };
        let mut client = Client::new(settings)?;
        for target in SYSDUMP_TARGETS {
            dump(&mut client, &url, target, &mut file).map_err(failed)?;
        }
    }
    Ok(file.flush().map_err(failed)?)
}

/// Returns the current settings for the node at `url`, or the reason to skip it.
fn settings_for_node(client: &Client, url: &str) -> Result<ConnectionSettings, BadAddress> {
    let used = client.settings();
    let (scheme, node) = parse_node_url(used.scheme, url)?;
    // As with a redirect, a node that is trusted with the password may refer us to other nodes,
    // which then receive it too.
    let user = used.user_for(client.node()).cloned();
    Ok(ConnectionSettings {
        scheme,
        nodes: vec![node],
        user,
        password_scope: PasswordScope::Any,
        ..used.clone()
    })
}

/// Parses a node's URL. Refuses a downgrade from https, which could expose the password.
fn parse_node_url(used: Scheme, url: &str) -> Result<(Scheme, String), BadAddress> {
    let (scheme, node) = read_url(url)?;
    match (used, scheme.unwrap_or(used)) {
        (Scheme::Https, Scheme::Http) => Err(BadAddress::Downgrade),
        (_, scheme) => Ok((scheme, node)),
    }
}

/// Writes one response or its error.
fn dump(client: &mut Client, url: &str, target: &str, file: &mut dyn Write) -> io::Result<()> {
    let prefix = client.settings().prefix.clone();
    writeln!(file, "\n{SYSDUMP_RULE}\nURL: {}{prefix}{target}", url.trim_end_matches('/'))?;
    let mut response = match client.get(target) {
        Ok(response) => response,
        Err(failure) => return writeln!(file, "Status: {failure}\n"),
    };
    writeln!(file, "Status: {}\n", response.status_line())?;
    if response.status == 200 {
        match io::copy(&mut response.reader(), file) {
            Ok(_) => {}
            Err(error) if error.kind() == io::ErrorKind::StorageFull => return Err(error),
            Err(error) => write!(file, "\n{error}")?,
        }
    }
    writeln!(file)
}

fn malformed(_: serde_json::Error) -> ShellError {
    let text = "the answer is not from a Quorlite or rqlite server";
    Failure::refused(text).into()
}

/// An object's members. Values stay raw to keep all digits.
pub(super) type JsonMembers<'a> = BTreeMap<String, &'a RawValue>;

/// Writes one line per member and indents nested objects. Omits null members.
fn write_tree(output: &mut dyn Write, members: &JsonMembers<'_>, indent: usize) -> io::Result<()> {
    for (key, value) in members {
        if value.get().starts_with('{') {
            writeln!(output, "{:indent$}{key}:", "")?;
            write_tree(output, &serde_json::from_str(value.get())?, indent + 2)?;
        } else if value.get() != "null" {
            writeln!(output, "{:indent$}{key}: {}", "", flat(value)?)?;
        }
    }
    Ok(())
}

/// Formats a value on one line, in Go's syntax.
fn flat(value: &RawValue) -> serde_json::Result<String> {
    let text = value.get();
    Ok(match text.as_bytes().first() {
        Some(b'n') => "<nil>".to_owned(),
        Some(b'"') => serde_json::from_str(text)?,
        Some(b'[') => {
            let values = serde_json::from_str::<Vec<_>>(text)?.into_iter().map(flat);
            format!("[{}]", values.collect::<serde_json::Result<Vec<_>>>()?.join(" "))
        }
        Some(b'{') => {
            let members: JsonMembers<'_> = serde_json::from_str(text)?;
            let pairs = members.iter().map(|(key, raw)| Ok(format!("{key}:{}", flat(raw)?)));
            format!("map[{}]", pairs.collect::<serde_json::Result<Vec<_>>>()?.join(" "))
        }
        Some(_) | None => text.to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn https_is_never_downgraded_to_http() {
        let (http, https) = (Scheme::Http, Scheme::Https);
        for (used, url, scheme) in [
            (http, "http://a:1/", http),
            (http, "https://a:1", https),
            (https, "https://a:1", https),
            (https, "//a:1", https),
        ] {
            assert_eq!(parse_node_url(used, url), Ok((scheme, "a:1".to_owned())), "{url}");
        }
        let refused = parse_node_url(https, "http://a:1").unwrap_err().to_string();
        assert!(refused.contains("does not send unencrypted"), "{refused}");
        assert!(
            parse_node_url(https, "http://u:p@a:1").is_err()
                && parse_node_url(http, "a:1").is_err()
        );
    }

    #[test]
    fn members_are_in_order_and_arrays_on_one_line() {
        let json = r#"{"b": {"d": 1.50, "c": "x y", "e": {}}, "a": [], "n": null,
            "f": [{"k": [1, null, true], "j": "v"}, "w"], "g": 9007199254740993}"#;
        let mut output = Vec::new();
        write_tree(&mut output, &serde_json::from_str(json).unwrap(), 0).unwrap();
        let wanted = "a: []\nb:\n  c: x y\n  d: 1.50\n  e:\nf: [map[j:v k:[1 <nil> true]] w]\n\
                      g: 9007199254740993\n";
        assert_eq!(String::from_utf8(output).unwrap(), wanted);
    }
}
