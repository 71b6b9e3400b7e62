//! Where a fetched database comes from, and who may therefore read and restore it.
//!
//! The permission `backup` covers this cluster's own data. Another cluster's data also needs
//! `settings`, and keeps its protection as in `quorlite restore`: a new cluster gets the stored
//! users before the data, and data that required a login is never served without one.

use crate::api::call::RouteCall;
use crate::api::encode::errors::ApiError;
use crate::api::{Api, cleartext};
use crate::common::auth::{AnonymousAccess, SETTINGS};
use crate::common::settings::ClusterState;
use crate::common::util::advice::{Advice, advice};
use crate::engine::files::lineage::Lineage;
use crate::recovery::backup::TargetSpec;
use crate::recovery::restore::{
    ClusterTargets, NO_SETTINGS, SourceSettings, StoredSecrets, StoredSettings,
};

/// The status for data that no key opens (RFC 4918, section 11.3).
pub(super) const LOCKED: u16 = 423;

const NEEDS_SETTINGS: &str = "this data is not known to be from this cluster, so it needs the \
    permission settings too";

pub(super) const NEEDS_LOGIN: &str = "the backup is that of a protected file, its cluster required a \
    login, or its settings cannot be read, and this cluster would serve the data without a login. \
    Restrict the user *, and sign in. On a cluster without users, first run: quorlite users add \
    admin --perms all";

const NO_KEY_FOR_USERS: &str = "users are not restored, because no key opens the stored settings";

/// What a restore must know about a fetched database.
pub(in crate::api) struct FetchedOrigin {
    pub(in crate::api) name: String,
    pub(in crate::api) ancestry: Lineage,
    /// The user who has fetched it. The checks of the fetch hold for nobody else, and a ticket may
    /// be seen by others because it is part of a URL.
    pub(in crate::api) user: Option<String>,
    /// Set if the data is not known to be from this cluster.
    pub(super) foreign: Option<ForeignSettings>,
}

/// The stored settings of the cluster that the data comes from.
pub(super) struct ForeignSettings {
    /// Without CDC and backup targets.
    settings: StoredSettings,
    /// Sentences on what a restore into a new cluster leaves out.
    omissions: Vec<String>,
}

/// What a restore would do to this cluster's users and settings.
#[derive(Default)]
pub(super) struct SettingsEffect {
    pub(super) changes: Vec<String>,
    pub(super) notes: Vec<String>,
    /// Whether the cluster would then allow more without a login than the data's cluster did.
    pub(super) is_exposed: bool,
    /// Whether the cluster would then allow anything only with a login.
    pub(super) needs_login: bool,
}

impl FetchedOrigin {
    /// Must precede the load. Gives a new cluster the stored users and settings, and fails if the
    /// data would lose its protection.
    pub(in crate::api) fn protect(&self, call: &RouteCall<'_, '_>) -> Result<(), ApiError> {
        let Some(foreign) = &self.foreign else { return Ok(()) };
        require_settings_permission(call)?;
        let effect = foreign.effect(call)?;
        if effect.is_exposed {
            return Err(ApiError::Text(412, format!("nothing was loaded: {NEEDS_LOGIN}")));
        }
        if !effect.changes.is_empty() {
            let settings = foreign.for_this_cluster(call);
            settings.apply::<ApiError>(&call.author(), call.node, &call.api.all_users)?;
        }
        Ok(())
    }
}

impl ForeignSettings {
    pub(super) fn read(
        api: &Api,
        targets: &ClusterTargets,
        ancestry: &Lineage,
        recorded: SourceSettings,
    ) -> Self {
        let found = StoredSettings::find(&targets.locations, ancestry, false, &targets.stop);
        let (settings, omissions) = match found.map(|found| recorded.complete(found)) {
            Ok(Some(mut settings)) => {
                // A target that this cluster has already need not be resumed.
                let own = api.target_summaries();
                settings.targets.retain(|stored| {
                    let id = TargetSpec::try_from(stored.clone()).map(|target| target.id());
                    !id.is_ok_and(|id| own.iter().any(|target| target.id == id))
                });
                let mut omissions = settings.take_outputs(&advice!("--identity KEY_FILE"));
                let is_locked = matches!(settings.secrets, StoredSecrets::Locked(_));
                omissions.extend(is_locked.then(|| NO_KEY_FOR_USERS.to_owned()));
                (settings, omissions)
            }
            Ok(None) => (StoredSettings::default(), vec![NO_SETTINGS.to_owned()]),
            Err(error) => (
                StoredSettings::unreadable(),
                vec![format!("the backup's settings cannot be read: {error}")],
            ),
        };
        Self { settings, omissions }
    }

    /// Fails unless the caller may see the data. Whoever has sent its key needs no login, which is
    /// how a new cluster without users gets the lost cluster's users back.
    pub(super) fn check_reader(
        &self,
        call: &RouteCall<'_, '_>,
        has_sent_key: bool,
    ) -> Result<(), ApiError> {
        require_settings_permission(call)?;
        let is_known = has_sent_key && self.settings.secrets == StoredSecrets::Read
            || call.api.users().is_some() && call.api.verified_user(call.request).is_some();
        if is_known || self.settings.anonymous == AnonymousAccess::All {
            return Ok(());
        }
        Err(if self.settings.secrets == StoredSecrets::Absent {
            ApiError::Text(403, NEEDS_LOGIN.to_owned())
        } else {
            let text = "the backup's cluster required a login, so sign in or send its key";
            ApiError::Text(LOCKED, text.to_owned())
        })
    }

    fn for_this_cluster(&self, call: &RouteCall<'_, '_>) -> StoredSettings {
        let mut settings = self.settings.clone();
        // Only a node from `init` can use these keys, and such a node always has TLS.
        if !cleartext::is_over_tls(call.request) {
            settings.authorities.clear();
        }
        settings
    }

    pub(super) fn effect(&self, call: &RouteCall<'_, '_>) -> Result<SettingsEffect, ApiError> {
        let (node, users) = (call.node, &call.api.all_users);
        let mut state = ClusterState::clone(&node.cluster_state().get());
        let mut effect = SettingsEffect::default();
        if StoredSettings::are_wanted_by(node) {
            effect.changes = self.for_this_cluster(call).add_to(&mut state, node, users)?;
            effect.notes.clone_from(&self.omissions);
        } else if !self.settings.belong_to(node) {
            effect.notes.extend(self.settings.advice_if_in_use(Advice::default()));
        }
        let anonymous = users.anonymous_access(&state);
        effect.is_exposed = anonymous > self.settings.anonymous;
        effect.needs_login = anonymous != AnonymousAccess::All;
        Ok(effect)
    }
}

/// The refusal is not a 401, which would make a browser ask for another password.
fn require_settings_permission(call: &RouteCall<'_, '_>) -> Result<(), ApiError> {
    let verdict = call.api.authorize(call.request, SETTINGS);
    verdict.map_err(|_| ApiError::Text(403, NEEDS_SETTINGS.to_owned()))
}
