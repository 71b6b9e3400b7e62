//! Keeps a few connections free for `ps`, `kill` and the health checks.
//!
//! Each write that waits behind a long statement occupies a connection. If those writes could take
//! all connections of the listener, or all that one address may have, the operator could not
//! connect to cancel the statement. So the limits on database requests are below the listener's.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};

use crate::common::os::network::address_group;
use crate::common::{http, memory, os};

/// The number of reserved connections, enough for a few operators and monitoring systems at the
/// same time.
const SPARE_CONNECTIONS: usize = 16;

/// How many database requests may be running or waiting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RequestLimits {
    /// The limit on connections before any spare ones were added.
    pub(in crate::api) connections: usize,
    total: usize,
    per_address: usize,
    /// Whether the total also covers requests that other nodes have forwarded.
    counts_forwarded: bool,
}

impl RequestLimits {
    /// Derives the request limits from the listener's configured limits, and raises the listener's
    /// limits by the spare connections. With `is_total_fixed`, the node cannot afford more
    /// connections, so the spare ones are subtracted from the total instead.
    pub(crate) fn reserve_spare(listener: &mut http::Limits, is_total_fixed: bool) -> Self {
        let connections = listener.connections_max;
        let mut total = connections;
        if is_total_fixed {
            total -= SPARE_CONNECTIONS.min(total / 8);
        } else {
            listener.connections_max += SPARE_CONNECTIONS;
        }
        let per_address = listener.connections_per_address_max;
        listener.connections_per_address_max += SPARE_CONNECTIONS;
        // With plenty of memory, the Raft listener's own limit is enough for forwarded requests.
        Self {
            connections,
            total,
            per_address,
            counts_forwarded: is_total_fixed && memory::shares().is_small(),
        }
    }
}

/// Counts the database requests that are running or waiting.
#[derive(Default)]
pub(in crate::api) struct DatabaseRequests(Arc<Mutex<RequestCounts>>);

#[derive(Default)]
struct RequestCounts {
    limits: Option<RequestLimits>,
    total: usize,
    /// The count for each client address. The key `None` stands for forwarded requests.
    by_address: BTreeMap<Option<IpAddr>, usize>,
}

/// A guard that counts as one request until it is dropped.
pub(in crate::api) struct RequestSlot {
    counts: Arc<Mutex<RequestCounts>>,
    address: Option<IpAddr>,
}

/// The error for a request that would exceed a limit.
#[derive(Debug)]
pub(in crate::api) struct TooManyRequests;

impl DatabaseRequests {
    pub(in crate::api) fn set_limits(&self, limits: RequestLimits) {
        os::lock(&self.0).limits = Some(limits);
    }

    /// Admits a request from `client`, which is `None` for a forwarded request. Returns `Ok(None)`
    /// if no limit applies to the request.
    pub(in crate::api) fn admit(
        &self,
        client: Option<IpAddr>,
    ) -> Result<Option<RequestSlot>, TooManyRequests> {
        let address = client.map(address_group);
        let mut counts = os::lock(&self.0);
        let Some(limits) = counts.limits else { return Ok(None) };
        if client.is_none() && !limits.counts_forwarded {
            return Ok(None);
        }
        let from_address = counts.by_address.get(&address).copied().unwrap_or(0);
        if counts.total >= limits.total || (client.is_some() && from_address >= limits.per_address)
        {
            return Err(TooManyRequests);
        }
        counts.total += 1;
        counts.by_address.insert(address, from_address + 1);
        Ok(Some(RequestSlot { counts: Arc::clone(&self.0), address }))
    }
}

impl Drop for RequestSlot {
    fn drop(&mut self) {
        let mut counts = os::lock(&self.counts);
        counts.total -= 1;
        if let Some(count @ 2..) = counts.by_address.remove(&self.address) {
            counts.by_address.insert(self.address, count - 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_remote_address_has_its_own_limit_within_the_total() {
        let requests = DatabaseRequests::default();
        requests.set_limits(RequestLimits {
            connections: 3,
            total: 3,
            per_address: 2,
            counts_forwarded: false,
        });
        let admit = |address: &str| requests.admit(Some(address.parse().unwrap()));
        let first_network = ["2001:db8::1", "2001:db8::2"].map(|address| admit(address).unwrap());
        assert!(admit("2001:db8::3").is_err(), "the listener counts a /64 as one address");
        let other = admit("192.0.2.1").unwrap();
        assert!(admit("192.0.2.2").is_err(), "the total is reached");
        assert!(requests.admit(None).is_ok(), "forwarded requests use another listener");
        drop((first_network, other));
        assert!(admit("2001:db8::3").is_ok());
        assert!(os::lock(&requests.0).by_address.is_empty());
    }
}
