//! Tests the node transport over real loopback connections, with an inbox that only records events.

mod bodies;
mod messages;
mod proxy;
mod raw;
mod refusals;
mod snapshots;
mod speed;
mod support;
