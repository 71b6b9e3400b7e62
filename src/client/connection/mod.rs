//! Connection settings and the HTTP client, through which the commands reach the cluster.
//!
//! `ConnectionSettings` merges the command line, the environment and the configuration file.
//! `Client` sends requests, follows redirects and fails over to other nodes. A write that may have
//! reached a node is never sent again: the client reports an unknown outcome instead.
//!
//! | file         | purpose                                                  |
//! |--------------|----------------------------------------------------------|
//! | settings     | merges and validates the options                         |
//! | sources      | the environment and the configuration file               |
//! | address      | parses hosts, ports and URLs                             |
//! | password     | reads passwords and hides them in messages               |
//! | client       | requests over `ureq`, with failover                      |
//! | killable     | kills a request on Ctrl-C, and explains a timeout        |
//! | no_leader    | explains the error "leader not found"                    |
//! | response     | responses and HTTP errors                                |
//! | liveness     | detects a frozen node during a long wait                 |
//! | send_failure | classifies transport errors                              |
//! | send_state   | tracks whether a request was sent                        |
//! | request      | a request's body, timeout and side effect                |
//! | caller_id    | identifies the command behind a write, for `revert last` |
//! | redirect     | resolves redirects                                       |

mod address;
mod caller_id;
mod client;
mod killable;
mod liveness;
mod no_leader;
mod password;
mod redirect;
mod request;
mod response;
mod send_failure;
mod send_state;
mod settings;
mod sources;
#[cfg(test)]
mod tests;

pub(super) use address::{BadAddress, PORT, PasswordScope, host_and_port, read_url, with_query};
pub(super) use caller_id::{
    begin_command, omit_caller_name, record_success, record_unfinished, unfinished_header,
};
pub(super) use client::Client;
pub(super) use password::{first_line, prompt, without_user, without_users};
pub(super) use request::{CallBody, ClientCall, OpenedBody, SideEffect, TimeoutPolicy};
pub(super) use response::{ServerResponse, cut_short};
pub(super) use send_failure::unknown;
pub(super) use settings::{ConnectionArguments, ConnectionSettings, Scheme};
pub(super) use sources::placeholder_in_file;
