//! Reads and changes whether the cluster enforces foreign keys.
//!
//! The setting is replicated like a write, so that every leader enforces the same rules. A node's
//! flag `-fk` only supplies its default.

use std::sync::Arc;
use std::time::Duration;

use super::database::LocalDatabase;
use super::writes::Writes;
use crate::common::settings::overrides_foreign_keys;
use crate::engine::run::outcome::StatementResult;
use crate::engine::write::apply::ClientOptions;
use crate::node::messages::NodeChannels;
use crate::node::request_context::RequestContext;
use crate::node::requests::{Allowance, ProposeError};
use crate::node::shared::SharedState;
use crate::node::write_request::{Patience, SqlOptions, Statements, WriteKind};

/// Reads and changes the cluster's setting `fk`.
pub(crate) struct ForeignKeys {
    shared: Arc<SharedState>,
    /// Whether this node was started with `-fk`.
    has_flag: bool,
    database: Arc<LocalDatabase>,
    writes: Arc<Writes>,
}

impl ForeignKeys {
    pub(super) fn new(
        channels: &NodeChannels,
        has_flag: bool,
        database: &Arc<LocalDatabase>,
        writes: &Arc<Writes>,
    ) -> Self {
        Self {
            shared: Arc::clone(&channels.shared),
            has_flag,
            database: Arc::clone(database),
            writes: Arc::clone(writes),
        }
    }

    /// The cluster's setting `fk`.
    pub(crate) fn are_enforced(&self) -> bool {
        self.shared.writer.disk().foreign_keys
    }

    /// Whether this node has the flag `-fk`, and no command has overridden it. As the leader, the
    /// node then turns the setting on before it runs any other SQL.
    pub(crate) fn are_wanted(&self) -> bool {
        self.has_flag && !overrides_foreign_keys(&self.shared.writer.cluster_state.get())
    }

    /// Whether a local table has a foreign key that the cluster does not enforce.
    pub(crate) fn are_ignored(&self) -> bool {
        const DECLARES_ONE: &str = "SELECT EXISTS (SELECT 1 FROM sqlite_schema AS t, \
            pragma_foreign_key_list(t.name) WHERE t.type = 'table' AND t.rootpage > 0)";
        !self.are_enforced() && self.database.is_true(DECLARES_ONE).unwrap_or(false)
    }

    /// Changes the cluster's setting `fk`, also during the initial restore. `None` selects the
    /// value of this node's flag.
    pub(crate) fn set(
        &self,
        request: &RequestContext,
        is_on: Option<bool>,
    ) -> Result<(), ProposeError> {
        /// This timeout runs only while a fault stalls the writer.
        const WAIT_MAX: Duration = Duration::from_secs(10);
        let is_on = is_on.unwrap_or(self.has_flag);
        let client = Some(ClientOptions { new_foreign_keys: Some(is_on), stops_on_error: false });
        let options = SqlOptions { client, ..SqlOptions::default() };
        let kind = WriteKind::Sql(Statements::foreign_keys(is_on), options);
        let answer =
            self.writes.run(request, &kind, WAIT_MAX, Allowance::Reserve, &Patience::default())?;
        match answer.outcomes.into_iter().next().map(|outcome| outcome.result) {
            Some(StatementResult::Failed(reason)) => Err(ProposeError::Refused(reason)),
            _ => Ok(()),
        }
    }
}
