//! Tests of the client: choice of server, credentials and exit statuses.

mod failures;
mod help;
mod proxy;
mod redirects;
mod settings;
mod tls;

use std::path::Path;

use crate::client::fake::{Fake, reply};
use crate::client::program::{RunOutput, quorlite_alone};

/// Starts a fake server that reports `name` as the leader.
fn fake_leader(name: &'static str) -> Fake {
    Fake::start(move |_| reply("200 OK", &[], &leader(name)))
}

/// Builds a `/leader` response, which `quorlite leader` prints as `NAME x`.
fn leader(name: &str) -> Vec<u8> {
    format!(r#"{{"id":"{name}","api_addr":"x"}}"#).into_bytes()
}

fn port(fake: &Fake) -> String {
    fake.address.port().to_string()
}

/// Runs the client with a clean environment plus these variables.
fn run(home: &Path, arguments: &[&str], environment: &[(&str, &str)]) -> RunOutput {
    let call = quorlite_alone(home, arguments);
    environment.iter().fold(call, |call, (name, value)| call.environment(name, value)).run()
}
