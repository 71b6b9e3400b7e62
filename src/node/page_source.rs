//! Fetches an intact copy of a locally damaged database page from the other members.
//!
//! The database layer calls the `PageSource` built here when a page fails its checksum. The source
//! requests the page, by its number and expected checksum, from one peer after another until a
//! response is accepted. On the peer, `scrub::repair` serves the request.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::cluster::membership::{Member, Membership};
use super::settings::ClusterSettings;
use crate::engine::files::checksum::PageId;
use crate::engine::files::healing::PageSource;
use crate::replication::transport;

/// How long to wait for a silent peer. The waiting thread may be the writer, so the timeout is
/// shorter than the time after which a leader is replaced.
const PEER_TIMEOUT: Duration = Duration::from_millis(800);

/// The request of the node-to-node call `page`: a page number and its expected checksum.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct PageRequest {
    pub(super) page: Option<u32>,
    pub(super) sum: Option<u32>,
}

/// The response to the call `page`.
#[derive(Serialize, Deserialize)]
pub(super) struct PageResponse {
    /// The page's content in Base64.
    pub(super) bytes: String,
}

/// Returns a source that queries the other members. `members` is called for each page.
pub(super) fn peers(
    settings: &ClusterSettings,
    own_address: &str,
    members: impl Fn() -> Option<Membership> + Send + Sync + 'static,
) -> PageSource {
    let (settings, local_address) = (settings.clone(), own_address.to_owned());
    // Start with the peer that supplied the previous page, so that a hanging peer delays few reads.
    let first = AtomicUsize::new(0);
    Arc::new(move |PageId { page, sum }, accept| {
        let peers: Vec<Member> = members().unwrap_or_default().members.into_values().collect();
        let options = settings.way();
        let request = json!(PageRequest { page: Some(page), sum: Some(sum) });
        let fetch = |peer: &Member| {
            let response =
                transport::call(&peer.raft_address, "page", &request, options, PEER_TIMEOUT);
            STANDARD.decode(PageResponse::deserialize(response.ok()?).ok()?.bytes).ok()
        };
        let in_turn = peers.iter().enumerate().cycle().skip(first.load(Ordering::Relaxed));
        let mut others =
            in_turn.take(peers.len()).filter(|(_, peer)| peer.raft_address != local_address);
        let has_page = |(_, peer): &(usize, &Member)| {
            fetch(peer).is_some_and(|bytes| accept(bytes, &format!("node {}", peer.id)))
        };
        if let Some((position, _)) = others.find(has_page) {
            first.store(position, Ordering::Relaxed);
        }
    })
}
