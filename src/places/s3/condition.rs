//! Keeps an upload from replacing an object of another writer.
//!
//! Services differ. Ceph and DigitalOcean Spaces match an ETag only without its quotes. Others
//! refuse conditions, or ignore them when they join parts. So the client also looks by itself.

use super::upload::{TOKEN_HEADER, Upload};
use crate::places::Seen;
use crate::places::bucket::{Failure, Kind};

/// A precondition header.
pub(super) type Condition<'a> = Option<(&'a str, &'a str)>;

/// What the name of an upload holds now.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Found {
    /// The object of this upload. An attempt has succeeded although its response was lost.
    Ours,
    /// What was seen before the upload.
    Same,
    Other,
    Unknown,
}

impl Upload<'_> {
    /// Calls `send`, which makes the object appear, with a condition that the service understands.
    pub(super) fn commit(
        &self,
        send: impl Fn(Condition<'_>) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let mut condition = match self.object.seen {
            Seen::Unknown => None,
            Seen::Absent => Some(("if-none-match", "*")),
            Seen::Marked(tag) => Some(("if-match", tag.as_str())),
        };
        loop {
            let Err(failure) = send(condition) else { return Ok(()) };
            // Keys that may not overwrite get a 403. `If-Match` gets a 404 if the object is gone.
            let may_be_taken = matches!(
                failure.kind,
                Kind::Changed | Kind::Denied | Kind::Missing | Kind::Unsupported
            );
            let Some((name, value)) = condition.filter(|_| may_be_taken) else {
                return Err(failure);
            };
            condition = match (self.look(), failure.kind) {
                (Found::Ours, _) => return Ok(()),
                (Found::Other, _) => return Err(Failure { kind: Kind::Changed, ..failure }),
                // Only after a look, because a strict service might ignore a bare ETag.
                (Found::Same, Kind::Changed) if value.starts_with('"') => {
                    Some((name, value.trim_matches('"')))
                }
                (Found::Same | Found::Unknown, Kind::Unsupported) => None,
                (Found::Same | Found::Unknown, _) => return Err(failure),
            };
            log::debug!("{}; trying with the condition {condition:?}", failure.text);
        }
    }

    /// Fails if the name is known to hold something else than what was seen.
    pub(super) fn check_unchanged(&self) -> Result<(), Failure> {
        if *self.object.seen == Seen::Unknown || self.look() != Found::Other {
            return Ok(());
        }
        let text = format!("{}: another writer has changed it meanwhile", self.asked);
        Err(Failure { kind: Kind::Changed, ..Failure::of_ours(text) })
    }

    pub(super) fn look(&self) -> Found {
        let now = match self.client.head(self.object.key) {
            Ok(answer) if answer.header(TOKEN_HEADER) == Some(&self.token) => return Found::Ours,
            Ok(answer) => Seen::Marked(answer.header("etag").unwrap_or_default().to_owned()),
            Err(failure) if failure.kind == Kind::Missing => Seen::Absent,
            Err(_) => return Found::Unknown,
        };
        if now == *self.object.seen { Found::Same } else { Found::Other }
    }
}
