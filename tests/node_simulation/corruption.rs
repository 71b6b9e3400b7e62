//! Injects corruption into the node simulation: bad pages on any number of nodes, and bad logs,
//! checkpoint records and identity files.
//!
//! All damage must be repairable. An intact copy of each damaged page is therefore kept, as a
//! backup would keep it. An intact copy of each entry remains because only one log is damaged at a
//! time.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::{Arc, Mutex, Weak};

use super::random::{Random, to_usize};
use super::world::World;
use crate::common::os::lock;
use crate::engine::files::checksum::PageId;
use crate::engine::files::healing::PageSource;
use crate::engine::files::mark::Mark;
use crate::engine::query::readers::Readers;
use crate::node::cluster::identity_file::IdentityFile;
use crate::replication::raft::Index;

const PAGE_BYTES: usize = 4096;

/// The most pages that one fault damages.
const PAGES_MAX: u64 = 8;

/// Bytes that no intact page contains.
const CORRUPT: &[u8] = b"<rotten>";

/// The intact copies of pages from which the nodes can repair themselves.
#[derive(Default)]
pub(super) struct SparePages {
    /// What each page held before it was damaged.
    pages: Mutex<BTreeMap<(u32, u32), Vec<u8>>>,
    peers: Mutex<BTreeMap<usize, Weak<Readers>>>,
}

/// The node whose log was damaged last, and the highest log index at that time. The node must apply
/// a later entry before another log may be damaged.
pub(super) type LogLoss = Option<(usize, Index)>;

impl SparePages {
    /// Makes node `at` a source of pages for the other nodes, and lets it fetch pages from them.
    /// For half of the pages, the first response is garbled.
    pub(super) fn connect(self: &Arc<Self>, at: usize, readers: &Arc<Readers>) {
        lock(&self.peers).insert(at, Arc::downgrade(readers));
        let spares = Arc::clone(self);
        let source: PageSource = Arc::new(move |id, offer| {
            let Some(good) = spares.find(at, id) else { return };
            let mut garbled = good.clone();
            garbled[PAGE_BYTES - CORRUPT.len()..].copy_from_slice(CORRUPT);
            if id.sum % 2 == 0 || !offer(garbled, "a bad link") {
                offer(good, "a good copy");
            }
        });
        readers.healer().set_source(Some(source));
    }

    fn find(&self, requester: usize, id: PageId) -> Option<Vec<u8>> {
        let peers = lock(&self.peers).clone();
        let mut others = peers.into_iter().filter(|(at, _)| *at != requester);
        let from_peer = others.find_map(|(_, peer)| peer.upgrade()?.find_page(id));
        from_peer.or_else(|| lock(&self.pages).get(&(id.page, id.sum)).cloned())
    }

    /// Damages a random page with a few bad bytes, a zeroed sector, an older version of the page or
    /// the content of another page.
    fn damage_page(&self, database: &Path, random: &mut Random) {
        let pages = fs::metadata(database).expect("it is there").len() / PAGE_BYTES as u64;
        // Prefer the first pages, because every request reads them.
        let pages = if random.chance(500) { pages.min(PAGES_MAX) } else { pages };
        let (offset, other) = (random.below(pages), random.below(pages));
        let page = u32::try_from(offset + 1).expect("it is small");
        let read = |offset: u64| {
            let (file, mut bytes) = (File::open(database), vec![0; PAGE_BYTES]);
            let read =
                file.and_then(|file| file.read_exact_at(&mut bytes, offset * PAGE_BYTES as u64));
            read.map(|()| bytes).expect("it can be read")
        };
        let (mut bytes, mut spared) = (read(offset), lock(&self.pages));
        let older = spared.range((page, 0)..(page + 1, 0)).next().map(|(_, old)| old.clone());
        spared.insert((page, crc32c::crc32c(&bytes).max(1)), bytes.clone());
        let at = to_usize(random.below((PAGE_BYTES - CORRUPT.len()) as u64));
        match (random.below(4), older) {
            (0, Some(older)) => bytes = older,
            (1, _) => bytes = read(other),
            (2, _) => bytes[at - at % 512..][..512].fill(0),
            _ => bytes[at..][..CORRUPT.len()].copy_from_slice(CORRUPT),
        }
        overwrite(database, offset * PAGE_BYTES as u64, &bytes);
    }
}

/// Asserts that a backup or a snapshot for a member has no damaged byte.
pub(super) fn assert_intact(bytes: &[u8]) {
    // The rows are long runs of one letter, so this search skips most bytes quickly.
    let is_corrupt =
        bytes.split(|byte| *byte == CORRUPT[0]).any(|part| part.starts_with(&CORRUPT[1..]));
    assert!(!is_corrupt, "a rotten page has left its node");
}

/// Writes `bytes` at `offset` without changing the file's modification time.
fn overwrite(path: &Path, offset: u64, bytes: &[u8]) {
    let file = File::options().write(true).open(path).expect("it opens");
    let time = file.metadata().and_then(|metadata| metadata.modified()).expect("it has a time");
    file.write_all_at(bytes, offset).and_then(|()| file.set_modified(time)).expect("it is written");
}

/// Flips a random bit of a file, except in its trailing zeros.
fn flip(path: &Path, random: &mut Random) {
    let bytes = fs::read(path).unwrap_or_default();
    if let Some(last) = bytes.iter().rposition(|byte| *byte != 0) {
        let at = random.below(last as u64 + 1);
        overwrite(path, at, &[bytes[to_usize(at)] ^ 1]);
    }
}

/// Flips a bit in a segment, or erases its end.
fn damage_log(path: &Path, random: &mut Random) {
    let bytes = fs::read(path).expect("it can be read");
    let last = bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0);
    let at = random.below(last as u64 + 1);
    let rest = &bytes[to_usize(at)..];
    let damaged = match at % 4 {
        0 => vec![0; rest.len()],
        1 => vec![u8::MAX; rest.len()],
        _ => vec![rest[0] ^ 1],
    };
    overwrite(path, at, &damaged);
}

impl World {
    /// Damages pages of a node's database. Sometimes also kills the node and damages its log and
    /// one of its small files, because those are only read in full at startup.
    pub(super) fn corrupt(&mut self, at: usize) {
        if let Some(running) = &self.nodes[at].running
            && self.random.chance(200)
        {
            let cluster =
                running.parts.handle.channels().shared.consensus.raft().membership.cluster;
            let may_damage_log = !cluster.is_empty() && self.can_lose_disk() && self.has_all_logs();
            self.kill(at);
            let dir = self.nodes[at].dir.clone();
            if may_damage_log {
                // Record the cluster id, as a real node does when it joins.
                let identity = IdentityFile::read(&dir).ok().flatten();
                identity.expect("it has run").bind(&cluster).expect("it is its cluster");
                let files = fs::read_dir(dir.join("raft")).expect("it is there").flatten();
                let mut logs: Vec<_> = files.map(|file| file.path()).collect();
                logs.retain(|path| path.extension().is_some_and(|ending| ending == "log"));
                logs.sort();
                damage_log(self.random.pick(&logs).expect("there is a log"), &mut self.random);
                self.log_loss = Some((at, self.last));
                self.count("damaged logs");
            }
            let small = ["identity", "identity.copy", "db/mark", "db/mark.spare"];
            flip(&dir.join(small[to_usize(self.random.below(4))]), &mut self.random);
            self.count("damaged marks and identities");
        }
        let dir = self.nodes[at].dir.join("db");
        let Ok(mark) = Mark::read(&dir) else { return };
        for _ in 0..self.random.between(1, PAGES_MAX) {
            self.spares.damage_page(&mark.path(&dir), &mut self.random);
            self.count("damaged pages");
        }
    }

    /// Whether the node whose log was damaged last has recovered.
    fn has_all_logs(&self) -> bool {
        self.log_loss.is_none_or(|(at, last)| {
            self.nodes[at]
                .running
                .as_ref()
                .is_some_and(|running| running.parts.writer.applied() > last)
        })
    }
}
