//! Tests users, passwords and permissions against real processes. This file has the shared helpers.

#[cfg(test)]
mod audit;
mod cases;
mod commands;
mod files;
#[cfg(test)]
mod first;
mod joining;
mod matrix;
mod query_log;
mod requests;

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use rustix::process::Signal;
use serde_json::{Value, json};
use socket2::{Domain, Socket, Type};

use crate::support::client::Client;
use crate::support::eventually;
use crate::support::server::{Options, Server};

const SOON: Duration = Duration::from_secs(30);

/// Credentials of the user with all permissions.
const ROOT: (&str, &str) = ("root", "root of all");

/// Failed logins allowed from one address before throttling starts.
const FREE_FAILURES: usize = 5;

fn user(name: &str, password: &str, permissions: &[&str]) -> Value {
    json!({ "username": name, "password": password, "perms": permissions })
}

fn root() -> Value {
    user(ROOT.0, ROOT.1, &["all"])
}

/// Writes a users file atomically.
fn write(path: &Path, users: &[Value]) {
    let aside = path.with_extension("new");
    std::fs::write(&aside, json!(users).to_string()).expect("it can be written");
    std::fs::rename(&aside, path).expect("it can be put into place");
}

/// Starts a server with these users. They must include [`ROOT`], the default login.
fn server(users: &[Value]) -> (Server, PathBuf) {
    let (mut server, path) = prepared(users, &[]);
    server.start();
    (server, path)
}

fn prepared(users: &[Value], flags: &[&str]) -> (Server, PathBuf) {
    let mut server = Options::default().login(ROOT.0, ROOT.1).build();
    let path = server.temp_dir().join("users.json");
    write(&path, users);
    let auth = path.to_str().expect("it is text").to_owned();
    server.change_flags(&[&["-auth", auth.as_str()], flags].concat());
    (server, path)
}

/// Replaces the users file and waits for the reload. Each `round` adds one more dummy user, so that
/// the reported number of users shows the reload. A test login would not show it, because the user
/// `*` may let everybody in.
fn reload(server: &Server, path: &Path, users: &[Value], round: usize) {
    let mut users = users.to_vec();
    users.extend((0..=round).map(|number| user(&format!("marker{number}"), "m", &["ready"])));
    let count = || server.get("/status").json()["http"]["users"]["count"].as_u64();
    let before = count();
    write(path, &users);
    server.signal(Signal::HUP);
    eventually("the new users are in force", SOON, || (count() > before).then_some(()));
}

/// Returns the proof with which a test acts as a member on the Raft address.
fn member_proof(server: &Server) -> String {
    crate::support::member::proof(server.directory(), server.raft())
}

/// Connects from a new loopback address, which has no failed logins yet.
fn from_new_address(address: SocketAddr) -> Client {
    static NEXT: AtomicU32 = AtomicU32::new(1);
    let number = NEXT.fetch_add(1, Ordering::Relaxed);
    let source = Ipv4Addr::from(u32::from(Ipv4Addr::new(127, 1, 0, 0)) + number);
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket can be made");
    socket.bind(&SocketAddr::from((source, 0)).into()).expect("all of 127/8 is this machine");
    socket.connect(&address.into()).expect("the server takes connections");
    Client::from_stream(socket.into(), address).expect("it is connected")
}
