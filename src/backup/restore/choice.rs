//! Chooses the copy to restore: the newest good one in the catalogue.

use std::collections::{BTreeSet, VecDeque};

use crate::backup::catalogue::{Candidate, Catalogue, Log, Unreadable};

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
        warn_of_others(&candidates);
        let parsed = catalogue.and_then(|bytes| Catalogue::parse(bytes).ok());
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
        let mut left = VecDeque::from(candidates);
        if !left.iter().any(|candidate| candidate.name == plain) {
            // Try it last, because it may be older than the timestamped copies.
            left.push_back(Candidate { name: plain.to_owned(), ..Candidate::default() });
        }
        Ok(Self { plain: plain.to_owned(), left })
    }

    /// Adds those of `names` that are the configured name behind a timestamp, the newest first.
    pub(super) fn add_timestamped(&mut self, names: impl Iterator<Item = String>) {
        let is_time =
            |it: &str| it.len() == TIME_DIGITS && it.bytes().all(|it| it.is_ascii_digit());
        let is_copy = |name: &String| {
            name.split_once('_').is_some_and(|(time, rest)| is_time(time) && rest == self.plain)
        };
        let names: BTreeSet<String> = names.filter(is_copy).collect();
        if let Some(newest) = names.last() {
            log::warn!("there is no catalogue, so {newest} counts as the newest copy by its name");
        }
        let copies = names.into_iter().rev();
        self.left.extend(copies.map(|name| Candidate { name, ..Candidate::default() }));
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
    fn the_newest_verified_copy_comes_first_and_the_plain_file_last() {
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
        assert_eq!(names, ["2", "1", "4", "3", "b"]);
        assert_eq!(Choice::new("2", Some(text.as_bytes())).unwrap().left.len(), 4);
        assert_eq!(Choice::new("b", None).unwrap().first().unwrap().name, "b");
        for text in ["{", r#"{"version": 2, "copies": []}"#] {
            assert!(Choice::new("b", Some(text.as_bytes())).is_err(), "{text}");
        }
    }
}
