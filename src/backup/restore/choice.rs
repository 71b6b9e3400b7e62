//! Chooses the copy to restore: the newest good one that the catalogue or a listing shows.

use std::collections::{BTreeSet, VecDeque};

use jiff::civil::DateTime;
use jiff::tz::TimeZone;

use crate::backup::catalogue::{Candidate, Catalogue, Log, Unreadable};
use crate::places::Listed;

/// Digits of the time that begins the name of a timestamped copy: YYYYMMDDhhmmss.
const TIME_DIGITS: usize = 14;

/// The copies that are left to try, the best first.
pub(super) struct Choice {
    /// The configured name, without a timestamp.
    plain: String,
    left: VecDeque<Candidate>,
}

impl Choice {
    /// Lists the catalogue's copies, then the configured name. Fails if the catalogue is invalid.
    pub(super) fn new(plain: &str, catalogue: Option<&[u8]>) -> Result<Self, Unreadable> {
        let candidates = catalogue.map(Catalogue::candidates).transpose()?.unwrap_or_default();
        let mut left = VecDeque::from(candidates);
        if !left.iter().any(|candidate| candidate.name == plain) {
            // Try it last, because it may be older than the timestamped copies.
            left.push_back(Candidate { name: plain.to_owned(), ..Candidate::default() });
        }
        Ok(Self { plain: plain.to_owned(), left })
    }

    /// Adds the copies among `files` that are later than all of the catalogue, which may be stale.
    /// Without a catalogue, it adds all behind the configured name. Returns whether there are any.
    pub(super) fn add_listed(&mut self, files: &[Listed], now: i64) -> bool {
        let is_known = |file: &&Listed| self.left.iter().any(|known| known.name == file.name);
        let last_taken = self.left.iter().filter_map(|known| known.taken_at).max();
        let last_stored = files.iter().filter(is_known).filter_map(|file| file.stored_at).max();
        // With copies of one name, a file with a time is one that was set aside.
        if last_taken.is_some() && self.first().is_some_and(|best| best.name == self.plain) {
            return false;
        }
        let later = files.iter().filter(|file| !is_known(file)).filter_map(|file| {
            let (time, number) = time_of(&file.name, &self.plain)?;
            // A name has whole seconds. One with a time in the future is from a wrong clock.
            let is_later = last_taken.is_none_or(|last| (last - last % 1000..=now).contains(&time))
                && file.stored_at.is_none_or(|stored| Some(stored) > last_stored);
            is_later.then_some((time, number, &file.name))
        });
        let later: BTreeSet<_> = later.collect();
        let place = if last_taken.is_some() { 0 } else { self.left.len() };
        for (time, _, name) in &later {
            let (name, taken_at) = ((*name).clone(), Some(*time));
            self.left.insert(place, Candidate { name, taken_at, ..Candidate::default() });
        }
        !later.is_empty()
    }

    /// The copy to try now.
    pub(super) fn first(&self) -> Option<&Candidate> {
        self.left.front()
    }

    /// Skips the current copy as unusable. Returns whether another is left.
    pub(super) fn pass_over(&mut self) -> bool {
        drop(self.left.pop_front());
        !self.left.is_empty()
    }

    /// Skips the current copy as missing.
    pub(super) fn pass_missing(&mut self) {
        if let Some(missing) = self.left.pop_front()
            && missing.name != self.plain
        {
            log::warn!("{} is listed in the catalogue but missing", missing.name);
        }
    }
}

/// Warns of what else a catalogue has, which a restore of its newest copy leaves out.
pub(super) fn warn_of_rest(catalogue: &[u8]) {
    warn_of_others(&Catalogue::candidates(catalogue).unwrap_or_default());
    let parsed = Catalogue::parse(catalogue).ok();
    let newest = parsed
        .as_ref()
        .and_then(|all| all.taken().rfind(|copy| all.successor_of(copy.cluster()).is_none()));
    if let Some(Log { timeline, .. }) = newest.and_then(|copy| copy.log.as_ref()) {
        // By then, the latest state of all is that of the cluster which is starting now.
        log::warn!(
            "the archive may have later writes than the copy that is restored. To get them, \
                 add \"at\": \"latest\", \"timeline\": \"{timeline}\" to the file and begin with \
                 an empty data directory, or give the client --at latest"
        );
    }
}

/// The time in the name of a timestamped copy, and its number among those of that second.
fn time_of(name: &str, plain: &str) -> Option<(i64, u32)> {
    let prefix = name.strip_suffix(plain)?.strip_suffix('_')?;
    let (time, number) = prefix.split_once('_').unwrap_or((prefix, "1"));
    let time = DateTime::strptime("%Y%m%d%H%M%S", time).ok().filter(|_| time.len() == TIME_DIGITS);
    Some((TimeZone::UTC.to_timestamp(time?).ok()?.as_millisecond(), number.parse().ok()?))
}

/// Warns about copies of several clusters. The newest may come from a lost cluster's successor.
fn warn_of_others(candidates: &[Candidate]) {
    let mut newest: Vec<&Candidate> = Vec::new();
    for candidate in candidates {
        let cluster = &candidate.cluster;
        if !newest.iter().any(|known| known.cluster == *cluster || known.replaces.contains(cluster))
        {
            newest.push(candidate);
        }
    }
    if newest.len() > 1 {
        let names: Vec<&str> = newest.iter().map(|candidate| candidate.name.as_str()).collect();
        log::warn!(
            "the copies are of several clusters, and the newest is restored; the newest of each: {}. To \
             restore another, name it by \"path\" in sub (instead of \"dir\" and \"name\") and \
             begin with an empty data directory",
            names.join(", ")
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listing_shows_the_copies_that_a_stale_catalogue_lacks() {
        let text = r#"{"version": 1, "copies": [{"name": "20260102000000_b", "sequence": 1,
            "state": "taken", "taken_at": "2026-01-02T00:00:00.5Z"}]}"#;
        let files = [
            ("20260101000000_b", 9, "it is older"),
            ("20260102000000_b", 5, "it is listed"),
            ("20260102000000_2_b", 6, "later"),
            ("20260103000000_b", 7, "later"),
            ("20260103000000_other", 7, "it is of another name"),
            ("20260104000000_b", 4, "it was stored earlier"),
            ("20990101000000_b", 9, "its clock was wrong"),
        ];
        let listed = files.map(|(name, at, _)| Listed { name: name.into(), stored_at: Some(at) });
        let mut choice = Choice::new("b", Some(text.as_bytes())).unwrap();
        assert!(choice.add_listed(&listed, 1_800_000_000_000));
        let names: Vec<&str> = choice.left.iter().map(|copy| copy.name.as_str()).collect();
        assert_eq!(names, [files[3].0, files[2].0, files[1].0, "b"]);
    }

    #[test]
    fn the_newest_copy_comes_first_and_the_plain_file_last() {
        let text = r#"{"version": 1, "copies": [
            {"name": "1", "sequence": 1, "state": "taken", "verified": true, "stored_sha256": "ab"},
            {"name": "2", "sequence": 2, "state": "taken", "verified": true},
            {"name": "3", "sequence": 3, "state": "taken"},
            {"name": "4", "sequence": 4, "state": "begun"}]}"#;
        let mut choice = Choice::new("b", Some(text.as_bytes())).unwrap();
        let mut names = Vec::new();
        while let Some(candidate) = choice.first() {
            names.push(candidate.name.clone());
            choice.pass_over();
        }
        assert_eq!(names, ["4", "3", "2", "1", "b"]);
        assert_eq!(Choice::new("2", Some(text.as_bytes())).unwrap().left.len(), 4);
        assert_eq!(Choice::new("b", None).unwrap().first().unwrap().name, "b");
        for text in ["{", r#"{"version": 2, "copies": []}"#] {
            assert!(Choice::new("b", Some(text.as_bytes())).is_err(), "{text}");
        }
    }
}
