//! Released methods that now have a newer form or name. Each forwards to its replacement.

use std::io::Read;
use std::path::Path;
use std::time::Duration;

use serde_json::Value;

use crate::api::Api;
use crate::common::auth::Users;
use crate::common::tls::{Caller, Doorkeeper};
use crate::engine::db::lineage::Lineage;
use crate::node::{
    Allowance, Answer, Content, Handle, LoadError, ProposeError, Restored, WriteOptions,
};
use crate::recovery::backup::{Restore, Stop};
use crate::replication::command::Batch;

impl Handle {
    /// Like `execute`, but accepted even when disk space is low. Use it for requests that free
    /// space.
    pub fn execute_from_reserve(
        &self,
        batch: Batch,
        payload: &[u8],
        wait_max: Duration,
    ) -> Result<Answer, ProposeError> {
        self.execute_by(batch, payload, wait_max, Allowance::Reserve, &WriteOptions::default())
    }

    /// Whether a load has cut entries off the Raft log that are not archived yet.
    pub fn has_unarchived_load(&self) -> bool {
        self.has_load_after(0)
    }

    /// Takes the database as a recent load left it, if the node has kept that state for the
    /// archive.
    pub fn take_loaded(&self) -> Option<Content> {
        self.take_loaded_for(0)
    }

    /// Loads `copy` if this node leads and the database is empty. Safe to retry after any error.
    pub fn restore(&self, copy: &mut dyn Read, wait_max: Duration) -> Result<Restored, LoadError> {
        self.restore_from(copy, wait_max, &Lineage::default())
    }
}

impl Restore {
    /// Fetches the backup if this data directory needs one. `file` is the configuration file. A
    /// failure leaves no data in the directory.
    pub fn begin(
        file: Option<&Path>,
        directory: &Path,
        stop: &Stop,
    ) -> Result<Option<Self>, String> {
        // `false`: the node does not join a cluster that may already have data.
        Self::begin_as(false, file, None, directory, stop).map_err(|error| error.to_string())
    }
}

impl Api {
    /// Sends `POST /node/<name>` to another node and returns its JSON response.
    pub fn ask_node(&self, address: &str, name: &str, question: &Value) -> Result<Value, String> {
        self.ask(address, name, question).map_err(|error| error.to_string())
    }
}

impl Users {
    #[doc(hidden)]
    pub fn look(&self) {
        self.reload_if_changed();
    }
}

impl Caller {
    #[doc(hidden)]
    pub fn look_again(&self) {
        self.reload();
    }
}

impl Doorkeeper {
    #[doc(hidden)]
    pub fn look_again(&self) {
        self.reload();
    }
}
