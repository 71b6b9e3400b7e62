//! What a local backup shows of its cluster, so that a restore does not drop its protection.

use super::sidecar::Sidecar;
use crate::client::failure::Failure;
use crate::client::session::Session;
use crate::recovery::restore::{ScheduledFile, SourceSettings, StoredSettings};

#[derive(Clone, Default)]
pub(in crate::client) enum Provenance {
    #[default]
    Unknown,
    /// The name of the cluster and its settings, as a sidecar records them.
    Recorded(String, SourceSettings),
    Scheduled(Box<ScheduledFile>),
}

impl Provenance {
    pub(super) fn from_sidecar(sidecar: &Sidecar) -> Self {
        let cluster = StoredSettings::cluster_of(&sidecar.origin()).unwrap_or_default().to_owned();
        Self::Recorded(cluster, sidecar.facts.settings)
    }

    /// Returns the name of the cluster and its settings, which may be read from a target.
    pub(in crate::client) fn settings(
        &self,
        session: &Session,
    ) -> Result<(String, SourceSettings), Failure> {
        Ok(match self {
            Self::Unknown => Default::default(),
            Self::Recorded(cluster, settings) => (cluster.clone(), *settings),
            Self::Scheduled(file) => file.settings(session.identities()?),
        })
    }
}
