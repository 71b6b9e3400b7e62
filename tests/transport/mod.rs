//! Tests the transport between nodes over real loopback connections. The nodes have no Raft core or
//! database, and only record the events that the transport delivers.

mod bodies;
mod messages;
mod proxy;
mod raw;
mod refusals;
mod snapshots;
mod speed;
mod support;
