//! Decides where a node gets a historical state from: its own undo log (its record of recent page
//! changes), the leader, another member's undo log, or the archive at a backup target.
//!
//! The local undo log is preferred. A follower answers only if no entry that it is missing could
//! change the result, and otherwise defers to the leader. For a state that is too old, the leader
//! first copies older undo records from other members, and only then uses the archive.

use crate::engine::undo_log::{UndoError, UndoPoint};
use crate::recovery::restore::choosing::moment::{Moment, Point};

/// What a node knows after it has searched its own undo log.
#[derive(Clone, Copy)]
pub(crate) struct SourceFacts<'a> {
    pub(crate) moment: Moment,
    /// The node's newest state if its undo log has the requested point in time, or else the error.
    pub(crate) local: Result<Point, &'a UndoError>,
    /// Whether the node leads, and has applied all that was committed before the request.
    pub(crate) is_current: bool,
    /// Whether the node has already asked the other members for older undo records.
    pub(crate) has_asked_members: bool,
    /// Whether there is an archive, and the request may use it.
    pub(crate) has_archive: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SourceChoice {
    /// The result from the local undo log is final, whether it is a state or an error.
    Local,
    /// Leave the request to the leader.
    Leader,
    /// Copy older records from a member, and choose again.
    Members,
    Archive,
}

pub(crate) fn choose_source(facts: &SourceFacts<'_>) -> SourceChoice {
    use UndoError::{Damaged, NotYet, TooOld, UnclearTime};
    match (facts.local, facts.moment) {
        (Ok(_), Moment::Before(_)) => SourceChoice::Local,
        // Only a later entry shows that the node has every write from before that time.
        (Ok(newest), Moment::At(time)) if time < newest.time => SourceChoice::Local,
        _ if !facts.is_current => SourceChoice::Leader,
        // A restore of the latest state means the end of the archive, not the live database.
        (_, Moment::Latest) if facts.has_archive => SourceChoice::Archive,
        (Ok(_) | Err(NotYet { .. } | UnclearTime(_)), _) => SourceChoice::Local,
        (Err(TooOld { .. } | Damaged(_)), _) if !facts.has_asked_members => SourceChoice::Members,
        (Err(_), _) if facts.has_archive => SourceChoice::Archive,
        (Err(_), _) => SourceChoice::Local,
    }
}

impl From<UndoPoint> for Point {
    fn from(UndoPoint { entry, time }: UndoPoint) -> Self {
        Self { entry, time }
    }
}

#[cfg(test)]
mod tests {
    use super::SourceChoice::{Archive, Leader, Local, Members};
    use super::*;

    const FOLLOWER: SourceFacts<'_> = SourceFacts {
        moment: Moment::Before(3),
        local: Ok(Point { entry: 9, time: 900 }),
        is_current: false,
        has_asked_members: false,
        has_archive: true,
    };

    #[test]
    fn a_follower_answers_only_what_no_missing_entry_can_change() {
        let moments = [Moment::Before(10), Moment::At(899), Moment::At(900), Moment::Latest];
        let choices = |is_current| {
            moments.map(|moment| choose_source(&SourceFacts { moment, is_current, ..FOLLOWER }))
        };
        assert_eq!(choices(false), [Local, Local, Leader, Leader]);
        assert_eq!(choices(true), [Local, Local, Local, Archive]);
    }

    #[test]
    fn an_old_state_is_sought_at_the_leader_then_members_then_the_archive() {
        let error = UndoError::TooOld { oldest: UndoPoint { entry: 5, time: 500 } };
        let follower = SourceFacts { local: Err(&error), ..FOLLOWER };
        let leader = SourceFacts { is_current: true, ..follower };
        let after_members = SourceFacts { has_asked_members: true, ..leader };
        let steps =
            [follower, leader, after_members, SourceFacts { has_archive: false, ..after_members }];
        assert_eq!(steps.each_ref().map(choose_source), [Leader, Members, Archive, Local]);
    }
}
