//! Stores the catalogue (the list of backups) of a command target in every node's data directory.
//!
//! Other targets hold their own catalogue, but the real destination of a command is unknown. The
//! leader therefore keeps the catalogue locally and sends it to the other nodes. When copies
//! differ, the highest sequence number wins.
//!
//! A changed command counts as a new target and starts a new catalogue. If there are several
//! commands, each has its own file, and messages about it are nested under the key `apart`.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use crate::common::disk::durable;
use crate::common::util::hex;
use crate::recovery::archive::Peers;
use crate::recovery::restore::format::catalogue::Catalogue;

/// Name of the file in the data directory.
const FILE_NAME: &str = "auto-backups.json";

/// The copy of the catalogue in this node's data directory.
#[derive(Clone, Debug)]
pub struct LocalCatalogue(PathBuf);

impl LocalCatalogue {
    /// Refers to the catalogue in the given data directory, without reading it.
    pub fn new(data_dir: &Path) -> Self {
        Self(data_dir.join(FILE_NAME))
    }

    /// The local catalogue for one of several commands, identified by the command's SHA-256.
    fn for_command(&self, command_hash: &str) -> Self {
        let short: String = command_hash.chars().filter(char::is_ascii_hexdigit).take(16).collect();
        Self(self.0.with_file_name(format!("auto-backups-{short}.json")))
    }

    fn read(&self) -> io::Result<Option<Vec<u8>>> {
        durable::read(&self.0)
    }

    /// Handles another node's request. Stores the catalogue from the request unless the local one
    /// is newer, and returns the resulting local catalogue.
    pub fn answer(&self, question: &Value) -> Value {
        match question["apart"]["place"].as_str() {
            Some(command_hash) => {
                json!({ "apart": self.for_command(command_hash).exchange(&question["apart"]) })
            }
            None => self.exchange(question),
        }
    }

    fn exchange(&self, question: &Value) -> Value {
        let mut known = parsed(self.read().ok().flatten().as_deref());
        let sent = question.get("catalogue").map(|value| value.to_string().into_bytes());
        if let Some(sent) = parsed(sent.as_deref())
            && known.as_ref().is_none_or(|known| known.sequence <= sent.sequence)
            && known.as_ref() != Some(&sent)
        {
            match durable::replace(&self.0, &sent.to_bytes()) {
                Ok(()) => known = Some(sent),
                Err(error) => log::warn!("cannot save the backup catalogue on this node: {error}"),
            }
        }
        json!({ "catalogue": known.map(|known| known.to_json()) })
    }
}

fn parsed(bytes: Option<&[u8]>) -> Option<Catalogue> {
    Catalogue::parse(bytes?).ok()
}

/// Access to the catalogue on this node and on its peers.
pub(super) struct ReplicatedCatalogue {
    local: LocalCatalogue,
    /// Identifies the command that stores the backups.
    command_hash: String,
    pub(super) peers: Option<Arc<dyn Peers>>,
    /// Whether several command targets are configured, so that each has its own file.
    pub(super) is_per_command: bool,
}

impl ReplicatedCatalogue {
    pub(super) fn new(local: LocalCatalogue, name: &str, command: &Value) -> Self {
        let command_hash = hex::encode(&Sha256::digest(format!("{name}\n{command}")));
        Self { local, command_hash, peers: None, is_per_command: false }
    }

    /// Returns the newest catalogue of all reachable nodes. If it belongs to another target, only
    /// its sequence number is kept, because the current target has no backups yet.
    pub(super) fn newest(&self) -> io::Result<Option<Vec<u8>>> {
        let is_for_command = |bytes: &Vec<u8>| {
            parsed(Some(bytes))
                .is_some_and(|known| known.place.as_ref() == Some(&self.command_hash))
        };
        // The catalogue may be under the other file name, if the number of commands has changed.
        let before = self.local_catalogue(!self.is_per_command).read()?.filter(is_for_command);
        let local = self.local_catalogue(self.is_per_command).read()?;
        let answers = self.ask_all(json!({}));
        let others = answers.iter().map(|answer| answer["catalogue"].to_string().into_bytes());
        let sequence = |bytes: &Vec<u8>| parsed(Some(bytes)).map(|known| known.sequence);
        // `max_by_key` picks the last of equal items, so the local catalogue wins ties.
        let newest = others.chain(before).chain(local).max_by_key(sequence);
        let newest = newest.filter(|bytes| bytes != b"null");
        let Some(known) = parsed(newest.as_deref()) else { return Ok(newest) };
        if known.place.as_ref().is_none_or(|command_hash| *command_hash == self.command_hash) {
            return Ok(newest);
        }
        log::warn!(
            "the backup command has changed: starting a new catalogue; backups stored by the old \
             command will never be removed"
        );
        Ok(Some(Catalogue { sequence: known.sequence, ..Catalogue::default() }.to_bytes()))
    }

    /// Saves the catalogue here and on all reachable peers. The rest catch up on the next save.
    pub(super) fn save(&self, catalogue: &[u8]) -> io::Result<()> {
        let catalogue = Catalogue::parse(catalogue).map_err(io::Error::other)?;
        let catalogue = Catalogue { place: Some(self.command_hash.clone()), ..catalogue };
        durable::replace(&self.local_catalogue(self.is_per_command).0, &catalogue.to_bytes())?;
        drop(self.ask_all(json!({ "catalogue": catalogue.to_json() })));
        Ok(())
    }

    fn local_catalogue(&self, is_per_command: bool) -> LocalCatalogue {
        if is_per_command { self.local.for_command(&self.command_hash) } else { self.local.clone() }
    }

    /// Sends a request to all other nodes concurrently. Nodes that do not respond are left out.
    fn ask_all(&self, mut question: Value) -> Vec<Value> {
        if !self.is_per_command {
            return self.ask_each(&question);
        }
        question["place"] = json!(self.command_hash);
        let answers = self.ask_each(&json!({ "apart": question }));
        answers.iter().map(|answer| answer["apart"].clone()).collect()
    }

    fn ask_each(&self, question: &Value) -> Vec<Value> {
        let Some(peers) = &self.peers else { return Vec::new() };
        std::thread::scope(|scope| {
            let ask = |address: String| scope.spawn(move || peers.ask(&address, question));
            let threads: Vec<_> = peers.others().into_iter().map(ask).collect();
            threads.into_iter().filter_map(|thread| thread.join().ok()?.ok()).collect()
        })
    }
}
