//! Connection settings and the HTTP client.
//!
//! | file     | purpose                                      |
//! |----------|----------------------------------------------|
//! | settings | merges and validates the options             |
//! | sources  | the environment and the configuration file   |
//! | address  | parses hosts, ports and URLs                 |
//! | password | reads passwords and hides them in messages   |
//! | client   | requests over `ureq`, with failover          |
//! | answer   | responses and HTTP errors                    |
//! | lost     | transport errors                             |
//! | wire     | tracks whether a request was sent            |

mod address;
mod answer;
mod client;
mod lost;
mod password;
mod settings;
mod sources;
#[cfg(test)]
mod tests;
mod wire;

pub(super) use address::{Audience, BadAddress, PORT, host_and_port, read_url, with_query};
pub(super) use answer::{Answer, cut_short};
pub(super) use client::{Body, Call, Client, Effect, Opened, Patience};
pub(super) use lost::{leaves_open, unknown};
pub(super) use password::{first_line, prompt, without_user, without_users};
pub(super) use settings::{Arguments, Scheme, Settings};
