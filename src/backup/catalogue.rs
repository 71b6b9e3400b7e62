//! The catalogue: a JSON file that is the only record of the copies (backups) at a target.
//!
//! A copy is recorded as begun before its first byte is sent, so that leftovers of a crash can be
//! found. It is recorded as taken once it is stored. Sequence numbers only grow, so the order of
//! copies never depends on a clock.
//!
//! Several clusters may share a target, after a restore into a new cluster or by mistake. Each
//! counts and removes only its own copies, and preserves the entries of the others.
//!
//! # States of a copy
//!
//! | from | to | when | changed by |
//! |---|---|---|---|
//! | | begun | the name is recorded, before the upload | the leader |
//! | begun | taken | the file has its final name | the leader; after a crash the next leader, if the file matches no other entry |
//! | begun | forgotten | the upload failed | the leader; after a crash the next leader |
//! | taken | replaced | a newer copy of the same cluster took the name | the leader, confirmed by a majority |
//! | taken | set aside | another cluster needs the name | that cluster's leader |
//! | taken | removed | `keep` no longer retains it | the leader of its own cluster |
//! | taken | lost | the file is missing or changed, so a new copy is taken | the leader that notices |

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde_json::{Value, json};

use crate::db::start::Start;

/// The version of the format.
const VERSION: u64 = 1;

/// Appended to the configured backup name to form the catalogue's name.
pub(super) const CATALOGUE: &str = ".catalogue.json";

/// One copy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) name: String,
    /// One more than the highest earlier sequence number.
    pub(super) sequence: u64,
    /// Whether the upload has completed.
    pub(super) is_taken: bool,
    /// Wall-clock time in milliseconds since 1970.
    pub(super) taken_at: i64,
    pub(super) index: u64,
    pub(super) term: u64,
    /// Equal tags mean equal content.
    pub(super) tag: String,
    /// Size of the database; `stored_bytes` is the size of the stored file. 0 if unknown.
    pub(super) bytes: u64,
    pub(super) stored_bytes: u64,
    /// SHA-256 of the database; `stored_sha256` is that of the stored file.
    pub(super) sha256: Option<String>,
    pub(super) stored_sha256: Option<String>,
    /// Identifies this version of the stored file; `None` if the target provides no such mark.
    pub(super) mark: Option<String>,
    pub(super) is_verified: bool,
    /// Row count of each table; empty if the copy was not verified.
    pub(super) tables: BTreeMap<String, u64>,
    /// Name of the compression format.
    pub(super) packed: String,
    /// The timeline of the archive, and where its log continues this copy.
    pub(super) start: Option<(String, Start)>,
    /// Taken outside the timetable, after a load or a gap. It does not count for `keep`.
    pub(super) is_extra: bool,
}

impl Entry {
    /// The name of the copy's cluster, from the tag `CLUSTER-TERM-INDEX`.
    fn cluster(&self) -> &str {
        self.tag.rsplitn(3, '-').nth(2).unwrap_or_default()
    }
}

/// All copies at a target, the oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Catalogue {
    /// The highest sequence number ever assigned.
    pub(super) sequence: u64,
    pub(super) entries: Vec<Entry>,
    /// Entries of other clusters, filled by `of_cluster`.
    pub(super) others: Vec<Entry>,
    /// Identifies the target, if the catalogue is stored elsewhere.
    pub(super) place: Option<String>,
}

/// A copy to restore from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Candidate {
    pub(super) name: String,
    pub(super) cluster: String,
    /// SHA-256 of the stored file.
    pub(super) sha256: Option<String>,
}

/// Why a catalogue cannot be parsed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Unreadable {
    /// It was written by a newer version of this program.
    Newer,
    /// It is damaged, for the given reason.
    Damaged(String),
}

impl Catalogue {
    pub(super) fn parse(bytes: &[u8]) -> Result<Self, Unreadable> {
        let damaged = |why: &str| Unreadable::Damaged(why.to_owned());
        let value: Value =
            serde_json::from_slice(bytes).map_err(|error| damaged(&error.to_string()))?;
        match value["version"].as_u64() {
            None => return Err(damaged("it has no version")),
            Some(version) if version > VERSION => return Err(Unreadable::Newer),
            Some(_) => {}
        }
        let copies = value["copies"].as_array().ok_or_else(|| damaged("it has no copies"))?;
        let entries = copies.iter().map(entry).collect::<Option<Vec<_>>>();
        let entries = entries.ok_or_else(|| damaged("a copy in it lacks its name or number"))?;
        let place = value["place"].as_str().map(str::to_owned);
        Ok(Self { place, ..Self::of(value["sequence"].as_u64().unwrap_or(0), entries) })
    }

    /// Lists all copies in restore order: verified before unverified, each group newest first.
    ///
    /// Begun copies are included. A file gets its name only when it is complete, and a crash may
    /// have prevented the catalogue update.
    pub(super) fn candidates(bytes: &[u8]) -> Result<Vec<Candidate>, String> {
        let catalogue = Self::parse(bytes).map_err(|why| match why {
            Unreadable::Newer => "it was written by a newer version of this program".to_owned(),
            Unreadable::Damaged(why) => why,
        })?;
        let (verified, others): (Vec<_>, Vec<_>) =
            catalogue.entries.iter().rev().partition(|entry| entry.is_verified);
        let begun = catalogue.entries.iter().filter(|entry| !entry.is_taken);
        let begun: Vec<&String> = begun.map(|entry| &entry.name).collect();
        let mut candidates: Vec<Candidate> = Vec::new();
        for entry in verified.into_iter().chain(others) {
            if !candidates.iter().any(|known| known.name == entry.name) {
                // If a replacement was begun, the file may be the old copy or the new one.
                let sha256 = entry.stored_sha256.clone().filter(|_| !begun.contains(&&entry.name));
                let cluster = entry.cluster().to_owned();
                candidates.push(Candidate { name: entry.name.clone(), cluster, sha256 });
            }
        }
        Ok(candidates)
    }

    fn of(sequence: u64, mut entries: Vec<Entry>) -> Self {
        entries.sort_by_key(|entry| entry.sequence);
        let highest = entries.last().map_or(0, |entry| entry.sequence);
        Self { sequence: sequence.max(highest), entries, ..Self::default() }
    }

    /// Moves the entries of other clusters to `others`.
    pub(super) fn of_cluster(self, cluster: &str) -> Self {
        let (entries, others) =
            self.entries.into_iter().partition(|entry| entry.cluster() == cluster);
        Self { entries, others, ..self }
    }

    pub(super) fn to_json(&self) -> Value {
        let mut all: Vec<&Entry> = self.entries.iter().chain(&self.others).collect();
        all.sort_by_key(|entry| entry.sequence);
        let mut value = json!({
            "version": VERSION,
            "sequence": self.sequence,
            "copies": all.into_iter().map(to_json).collect::<Vec<_>>(),
        });
        if let Some(place) = &self.place {
            value["place"] = json!(place);
        }
        value
    }

    pub(super) fn to_bytes(&self) -> Vec<u8> {
        let mut text = format!("{:#}", self.to_json());
        text.push('\n');
        text.into_bytes()
    }

    /// The copies whose upload has completed.
    pub(super) fn taken(&self) -> impl DoubleEndedIterator<Item = &Entry> {
        self.entries.iter().filter(|entry| entry.is_taken)
    }

    pub(super) fn newest(&self) -> Option<&Entry> {
        self.taken().next_back()
    }

    pub(super) fn newest_verified(&self) -> Option<&Entry> {
        self.taken().rev().find(|entry| entry.is_verified)
    }

    /// Whether a copy of any cluster has this name.
    pub(super) fn is_known(&self, name: &str) -> bool {
        self.entries.iter().chain(&self.others).any(|entry| entry.name == name)
    }

    /// Records the start of an upload.
    pub(super) fn begin(&mut self, entry: Entry) {
        self.sequence = self.sequence.max(entry.sequence);
        self.entries.push(entry);
    }

    /// Records a completed upload and drops all other entries of the same name.
    pub(super) fn finish(&mut self, mut entry: Entry) {
        // Another cluster may have advanced the sequence during the upload.
        if self.others.iter().any(|other| other.sequence >= entry.sequence) {
            entry.sequence = self.sequence + 1;
        }
        self.sequence = self.sequence.max(entry.sequence);
        self.entries.retain(|other| other.name != entry.name);
        self.others.retain(|other| other.name != entry.name);
        self.entries.push(entry);
    }

    /// Gives the newest copy a newer tag that stands for the same content. It takes the place of
    /// a scheduled copy, so it is no longer extra.
    pub(super) fn confirm(&mut self, tag: &str) {
        if let Some(newest) = self.entries.iter_mut().rfind(|entry| entry.is_taken) {
            tag.clone_into(&mut newest.tag);
            newest.is_extra = false;
        }
    }

    /// Corrects the time of the newest copy.
    pub(super) fn restamp(&mut self, taken_at: i64) {
        if let Some(newest) = self.entries.iter_mut().rfind(|entry| entry.is_taken) {
            newest.taken_at = taken_at;
        }
    }

    /// Records the new name of another cluster's copy.
    pub(super) fn rename_other(&mut self, name: &str, kept_as: &str) {
        for other in self.others.iter_mut().filter(|other| other.name == name) {
            kept_as.clone_into(&mut other.name);
        }
    }

    /// Drops the entry of a failed upload.
    pub(super) fn forget_begun(&mut self, sequence: u64) {
        self.entries.retain(|entry| entry.is_taken || entry.sequence != sequence);
    }

    /// Keeps only the newest `length` entries.
    pub(super) fn shorten(&mut self, length: usize) {
        drop(self.entries.drain(..self.entries.len().saturating_sub(length)));
    }

    /// Drops the entry of a removed copy.
    pub(super) fn forget(&mut self, name: &str) {
        self.entries.retain(|entry| entry.name != name);
    }
}

fn entry(value: &Value) -> Option<Entry> {
    let text = |key: &str| value[key].as_str().map(str::to_owned);
    let number = |key: &str| value[key].as_u64().unwrap_or(0);
    let taken_at = text("taken_at").and_then(|text| text.parse::<Timestamp>().ok());
    let tables = value["tables"].as_object().into_iter().flatten();
    Some(Entry {
        name: text("name")?,
        sequence: value["sequence"].as_u64()?,
        is_taken: value["state"] == "taken",
        taken_at: taken_at.map_or(0, Timestamp::as_millisecond),
        index: number("index"),
        term: number("term"),
        tag: text("tag").unwrap_or_default(),
        bytes: number("bytes"),
        stored_bytes: number("stored_bytes"),
        sha256: text("sha256"),
        stored_sha256: text("stored_sha256"),
        mark: text("mark"),
        is_verified: value["verified"] == true,
        tables: tables.filter_map(|(name, rows)| Some((name.clone(), rows.as_u64()?))).collect(),
        packed: text("packed").unwrap_or_default(),
        start: text("timeline").zip(Start::from_json(&value["start"])),
        is_extra: value["extra"] == true,
    })
}

fn to_json(entry: &Entry) -> Value {
    let mut value = json!({
        "name": entry.name,
        "sequence": entry.sequence,
        "state": if entry.is_taken { "taken" } else { "begun" },
        "taken_at": moment(entry.taken_at),
        "index": entry.index,
        "term": entry.term,
        "tag": entry.tag,
        "bytes": entry.bytes,
        "stored_bytes": entry.stored_bytes,
        "sha256": entry.sha256,
        "stored_sha256": entry.stored_sha256,
        "mark": entry.mark,
        "verified": entry.is_verified,
        "tables": entry.tables,
        "packed": entry.packed,
    });
    if let Some((timeline, start)) = &entry.start {
        value["timeline"] = json!(timeline);
        value["start"] = start.to_json();
        value["extra"] = json!(entry.is_extra);
    }
    value
}

/// Formats a time as RFC 3339.
pub(super) fn moment(unix_milliseconds: i64) -> String {
    Timestamp::from_millisecond(unix_milliseconds).unwrap_or_default().to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_written_is_read_again() {
        let mut catalogue = Catalogue::default();
        let first = Entry { name: "a".to_owned(), sequence: 1, ..Entry::default() };
        catalogue.begin(first.clone());
        let first = Entry {
            is_taken: true,
            is_verified: true,
            taken_at: 1_700_000_000_123,
            tables: BTreeMap::from([("t".to_owned(), 3)]),
            sha256: Some("ab".to_owned()),
            ..first
        };
        catalogue.finish(first.clone());
        catalogue.begin(Entry { name: "a".to_owned(), sequence: 2, ..Entry::default() });
        assert_eq!(Catalogue::parse(&catalogue.to_bytes()).unwrap(), catalogue);
        assert_eq!(catalogue.newest(), Some(&first));
        catalogue.forget_begun(2);
        assert_eq!((catalogue.entries.len(), catalogue.sequence), (1, 2));
        catalogue.finish(Entry { name: "a".to_owned(), sequence: 3, is_taken: true, ..first });
        assert_eq!(catalogue.entries.len(), 1, "it has replaced the one of its name");
    }

    #[test]
    fn clusters_leave_each_other_s_copies_alone() {
        let copy = |cluster: &str, sequence: u64, name: &str| Entry {
            name: name.to_owned(),
            sequence,
            is_taken: true,
            tag: format!("{cluster}-2-{sequence}"),
            ..Entry::default()
        };
        let names = |entries: &[Entry]| -> Vec<String> {
            entries.iter().map(|entry| entry.name.clone()).collect()
        };
        let mut place = Catalogue::default();
        place.finish(copy("a-b", 1, "a1"));
        place.finish(copy("c", 2, "same"));
        let seen_by = |cluster: &str, place: &Catalogue| {
            Catalogue::parse(&place.to_bytes()).unwrap().of_cluster(cluster)
        };
        let mut first = seen_by("a-b", &place);
        assert_eq!(
            (names(&first.entries), names(&first.others)),
            (vec!["a1".into()], vec!["same".into()])
        );
        first.begin(copy("a-b", 3, "same"));
        let mut second = seen_by("c", &first);
        second.finish(copy("c", 4, "c4"));
        let mut first = seen_by("a-b", &second);
        first.rename_other("same", "kept");
        first.finish(copy("a-b", 3, "same"));
        assert_eq!(first.newest().map(|newest| newest.sequence), Some(5), "it was stored last");
        let second = seen_by("c", &first);
        assert_eq!(
            (names(&second.entries), names(&second.others)),
            (vec!["kept".into(), "c4".into()], vec!["a1".into(), "same".into()])
        );
    }

    #[test]
    fn what_cannot_be_understood_is_refused() {
        for text in ["", "{}", "{\"version\":1}", "{\"version\":1,\"copies\":[{}]}"] {
            Catalogue::parse(text.as_bytes()).unwrap_err();
        }
        let newer = Catalogue::parse(b"{\"version\":2,\"copies\":[]}").unwrap_err();
        assert_eq!(newer, Unreadable::Newer);
    }

    #[test]
    fn a_file_that_may_have_been_replaced_has_no_known_digest() {
        let text = br#"{"version": 1, "copies": [
            {"name": "a", "sequence": 1, "state": "taken", "verified": true, "stored_sha256": "1"},
            {"name": "b", "sequence": 2, "state": "taken", "verified": true, "stored_sha256": "2"},
            {"name": "b", "sequence": 3, "state": "begun"}]}"#;
        let found = Catalogue::candidates(text).unwrap();
        let digests: Vec<_> = found.iter().map(|copy| copy.sha256.as_deref()).collect();
        assert_eq!(digests, [None, Some("1")]);
    }
}
