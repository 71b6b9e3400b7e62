//! Decides whether new settings for a backup target may weaken its safeguards: retention (`keep`),
//! `append_only` and encryption. This module does no I/O.
//!
//! New settings replace the earlier ones as a whole, so simply omitting a field could drop a
//! safeguard. A safeguard may therefore be dropped only explicitly, for example with
//! `"append_only": false`. Every way of changing a target checks this with [`Safeguards::lapses`].
//! A command that [shortens](Safeguards::shortens) the retention must also be forced.
//! A default retention shortens nothing, because it gives way to the earlier one.

use serde::{Deserialize, Serialize};

use super::policy::RetentionPolicy;
use crate::common::duration;
use crate::common::fields::{ConfigError, Fields};
use crate::common::util::target_url::bare_minutes;

/// The safeguards of one target. For the two switches, `None` means that the settings omit them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Safeguards {
    /// `None` keeps everything.
    pub(crate) keep: Option<RetentionPolicy>,
    pub(crate) append_only: Option<bool>,
    /// Whether the span of `keep` is a default, which applies only to a new target.
    #[serde(rename = "default_keep", skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_default: bool,
    #[serde(skip)]
    encrypts: Option<bool>,
    /// The reason why `keep` may not be what the user intended.
    #[serde(skip)]
    doubt: Option<Lapse>,
}

/// A safeguard that new settings would drop implicitly. The messages omit their subject, the
/// target.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Lapse {
    #[error(
        "is append-only: keep its \"append_only\", or set it to false. With a URL, give \
         --append-only again, or add ?append_only=false"
    )]
    AppendOnly,
    #[error(
        "is encrypted: keep its \"encrypt\", or set \"encrypt\": false. With a URL, give \
         --recipient again, or add ?encrypt=false"
    )]
    Encryption,
    /// `keep` is a number with the unit `m`, which means minutes but may have been meant as months.
    #[error("keeps its backups for longer, and {}", explain_minutes(*.0))]
    Minutes(u32),
}

impl Safeguards {
    /// `has_default_keep` means that `keep` is a default, rather than the user's choice.
    pub(crate) fn parse(fields: &Fields, has_default_keep: bool) -> Result<Self, ConfigError> {
        let (has_log, mut fields) = (fields.peek("log").is_some(), fields.clone());
        let given = fields.peek("keep").unwrap_or_default();
        let rules = Fields::new("in keep", given.clone());
        let span = rules.ok().and_then(|rules| rules.peek("within")).unwrap_or(given);
        let minutes = span.as_str().and_then(bare_minutes).map(Lapse::Minutes);
        let mut keep = fields.take("keep").map(RetentionPolicy::parse).transpose()?;
        // With only one backup, the state before a mistake would be lost as soon as the next backup
        // is taken.
        if let Some(keep) = keep.as_mut().filter(|keep| has_log && keep.within.is_none()) {
            keep.count = keep.count.max(2);
        }
        Ok(Self {
            keep,
            append_only: fields.flag("append_only")?,
            encrypts: fields.take("encrypt").map(|keys| keys != false),
            is_default: has_default_keep && keep.is_some(),
            doubt: minutes,
        })
    }

    pub(crate) fn keeping(keep: Option<RetentionPolicy>) -> Self {
        Self { keep, ..Self::default() }
    }

    /// Describes the retention in the notation of a URL, such as `keep=30d&monthly=12`.
    pub(crate) fn describe_keep(&self) -> String {
        let Some(RetentionPolicy { within, count, daily, weekly, monthly }) = self.keep else {
            return "\"keep everything\"".to_owned();
        };
        let counts = [("count", count), ("daily", daily), ("weekly", weekly), ("monthly", monthly)];
        let counts = counts.into_iter().filter(|(_, number)| *number > 0);
        let span = within.map(|span| format!("keep={}", duration::print_days(span)));
        let rules = span.into_iter().chain(counts.map(|(name, number)| format!("{name}={number}")));
        rules.collect::<Vec<_>>().join("&")
    }

    /// Returns the safeguards of `old` that these settings would drop implicitly.
    pub(crate) fn lapses(&self, old: &Self) -> Vec<Lapse> {
        let is_dropped = |old, new: Option<bool>| old == Some(true) && new.is_none();
        let mut lapses = Vec::new();
        lapses.extend(is_dropped(old.append_only, self.append_only).then_some(Lapse::AppendOnly));
        lapses.extend(is_dropped(old.encrypts, self.encrypts).then_some(Lapse::Encryption));
        if self.shortens(old) {
            lapses.extend(self.doubt);
        }
        lapses
    }

    /// Whether this retention may remove backups that `old` keeps.
    pub(crate) fn shortens(&self, old: &Self) -> bool {
        !self.is_default && self.keep_with(old) != self.keep
    }

    /// The retention that results if a default or doubtful one follows `earlier`. Any other rule
    /// that is stated with a default span is added to the earlier rules.
    pub(crate) fn following(&self, earlier: &Self) -> Option<RetentionPolicy> {
        let span = earlier.keep?.within.filter(|_| self.is_default);
        self.keep_with(earlier).map(|keep| RetentionPolicy { within: span.or(keep.within), ..keep })
    }

    pub(crate) fn longest(&self, other: &Self) -> Self {
        Self::keeping(self.keep_with(other))
    }

    /// The retention that keeps everything that either policy keeps.
    pub(crate) fn keep_with(&self, old: &Self) -> Option<RetentionPolicy> {
        let (new, old) = self.keep.zip(old.keep)?;
        Some(RetentionPolicy {
            within: new.within.max(old.within),
            count: new.count.max(old.count),
            daily: new.daily.max(old.daily),
            weekly: new.weekly.max(old.weekly),
            monthly: new.monthly.max(old.monthly),
        })
    }

    /// Returns a warning that `keep` is in minutes, if the user may have meant months.
    pub(crate) fn minutes_warning(&self) -> Option<String> {
        let Lapse::Minutes(number) = self.doubt? else { return None };
        Some(explain_minutes(number))
    }

    /// Returns the warnings to show when these settings take effect at the target `place`.
    pub(crate) fn warnings(&self, old: Option<&Self>, place: &str) -> Vec<String> {
        let shorter = old
            .is_some_and(|old| self.shortens(old))
            .then(|| "the new \"keep\" removes backups that were kept until now".to_owned());
        let warnings = self.minutes_warning().into_iter().chain(shorter);
        warnings.map(|warning| format!("at {place}, {warning}")).collect()
    }
}

fn explain_minutes(number: u32) -> String {
    let days = u64::from(number) * 30;
    format!(
        "\"keep\": \"{number}m\" means minutes. Write \"{days}d\" for months, or \"0h{number}m\" for \
         minutes"
    )
}

/// The retention that a leader applies at a target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RetentionInForce {
    /// The rules, and whether the target is append-only.
    Known(Safeguards),
    /// The configuration states none, and the target's record is missing or unreadable.
    Unknown,
}

impl RetentionInForce {
    pub(crate) fn from_record(record: &serde_json::Value) -> Self {
        Safeguards::deserialize(record).map_or(Self::Unknown, Self::Known)
    }

    pub(crate) fn known(self) -> Option<Safeguards> {
        if let Self::Known(safeguards) = self { Some(safeguards) } else { None }
    }

    pub(crate) fn describe(self) -> String {
        let Self::Known(known) = self else { return "unknown, so nothing is removed".to_owned() };
        let suffix = if known.append_only == Some(true) { ", append-only" } else { "" };
        known.describe_keep() + suffix
    }
}
