//! The user's decisions about conflicts.

use serde::{Deserialize, Serialize};

/// An option that resolves one kind of conflict.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Resolution {
    /// A newer row that has taken the id of a deleted row moves to a free id, with its children.
    NewIds,
    /// A value that was set again keeps its later value.
    KeepLater,
    /// A value that was set again gets its old value.
    Overwrite,
    /// Later statements, keys and columns are taken to be unaffected where that is not proved.
    AssumeUnaffected,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct RevertOptions {
    pub(crate) resolutions: Vec<Resolution>,
    /// Conflicting rows are left unchanged and written to a file.
    pub(crate) conflicts: bool,
    /// The target belongs to a client command that is reverted as a whole. Later requests of that
    /// command which changed nothing then do not have to stay in effect.
    pub(crate) whole_command: bool,
    /// The tables whose changes are reverted. Empty for all.
    pub(crate) tables: Vec<String>,
}

impl Resolution {
    pub(crate) const ALL: [Self; 4] =
        [Self::NewIds, Self::KeepLater, Self::Overwrite, Self::AssumeUnaffected];

    /// The name of the API's parameter.
    pub(crate) fn parameter(self) -> &'static str {
        match self {
            Self::NewIds => "new_ids",
            Self::KeepLater => "keep_later",
            Self::Overwrite => "overwrite",
            Self::AssumeUnaffected => "assume_unaffected",
        }
    }

    /// What the user accepts with these options, as a clause that can follow "if".
    pub(crate) fn conditions(options: &[Self]) -> String {
        let condition = |option: &Self| match option {
            Self::NewIds => "the newer rows may get other ids",
            Self::KeepLater => "the later values are right",
            Self::Overwrite => "the old values are right",
            Self::AssumeUnaffected => "you have checked what is listed",
        };
        options.iter().map(condition).collect::<Vec<_>>().join(", and ")
    }
}

impl RevertOptions {
    pub(crate) fn has(&self, resolution: Resolution) -> bool {
        self.resolutions.contains(&resolution)
    }

    /// Whether the user accepts that a row has changed since, in columns that are not reverted.
    pub(super) fn merges_rows(&self) -> bool {
        self.resolutions.iter().any(|own| *own != Resolution::NewIds)
    }

    pub(crate) fn with(&self, more: &[Resolution]) -> Self {
        let is_set = |resolution: &Resolution| self.has(*resolution) || more.contains(resolution);
        Self { resolutions: Resolution::ALL.into_iter().filter(is_set).collect(), ..self.clone() }
    }
}
