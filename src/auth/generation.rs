//! One loaded version of the users file, with its cache of verified passwords.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use super::password::Keyed;
use super::roster::{Roster, User};
use crate::os;

/// How long a verified password stays cached after its last use. Eight days lets a weekly job in
/// even while its address is throttled.
const REMEMBERED_FOR: Duration = Duration::from_secs(8 * 24 * 60 * 60);

/// A login attempt.
pub(super) struct Guess<'g> {
    /// The user, if there is one of that name.
    pub(super) user: Option<(&'g str, &'g User)>,
    pub(super) password: &'g [u8],
    pub(super) digest: Keyed,
}

/// One loaded version of the users file.
pub(super) struct Generation {
    pub(super) roster: Roster,
    /// Each user's verified password digest and the time of its last use.
    pub(super) remembered: Mutex<BTreeMap<String, (Keyed, Instant)>>,
    pub(super) loaded: Duration,
}

impl Generation {
    pub(super) fn new(roster: Roster) -> Self {
        Self { roster, remembered: Mutex::default(), loaded: os::wall_clock() }
    }

    /// Builds the next generation, keeping the cache entries of unchanged passwords.
    pub(super) fn followed_by(&self, roster: Roster) -> Self {
        let mut remembered = os::lock(&self.remembered).clone();
        remembered.retain(|name, _| {
            let password = |roster: &Roster| Some(roster.find(name.as_bytes())?.1.password.clone());
            password(&roster) == password(&self.roster)
        });
        Self { remembered: Mutex::new(remembered), ..Self::new(roster) }
    }

    /// Whether the password is in the cache. A hit renews the entry.
    pub(super) fn remembers(&self, guess: &Guess<'_>, now: Instant) -> bool {
        let Some((name, _)) = guess.user else { return false };
        let mut remembered = os::lock(&self.remembered);
        let Some((right, used)) = remembered.get_mut(name) else { return false };
        let age = now.saturating_duration_since(*used);
        let is_known = age < REMEMBERED_FOR && right.is(&guess.digest);
        if is_known {
            *used = now;
        }
        is_known
    }

    pub(super) fn remember(&self, guess: &Guess<'_>) {
        if let Some((name, _)) = guess.user {
            let right = (guess.digest, Instant::now());
            os::lock(&self.remembered).insert(name.to_owned(), right);
        }
    }
}
