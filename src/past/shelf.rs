//! Finds the backups at one target. The catalogue is a hint, and the files are the truth.
//!
//! The catalogue may be stale or lost, so a backup has a label that says what it is. It is the
//! backup's record of the catalogue, in the extra field of the first gzip header (RFC 1952, section
//! 2.3.1.1), followed by its CRC-32C. Programs that unpack the backup skip it. Other formats have
//! no label.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Cursor, Read};
use std::time::Duration;

use jiff::civil::DateTime;
use jiff::tz::TimeZone;

use super::catalogue::{Catalogue, Entry};
use super::error::FetchError;
use super::location::Location;
use super::plan::{Position, Stored};
use super::reader::Archive;
use super::store::ArchiveError;
use crate::fields::ConfigError;
use crate::os;
use crate::places::{
    self, CATALOGUE, Listed, Place, PlaceError, PlaceKind, Purpose, Reader, SILENCE_MAX, versions,
};
use crate::stop::Stop;

/// Digits of the time that begins the name of a timestamped backup: YYYYMMDDhhmmss.
const TIME_DIGITS: usize = 14;

/// The newest files that no list has are asked for their labels. Each costs a request.
const LABELS_MAX: usize = 32;

/// The length of a gzip header before its extra field, and the offset of its flags.
const HEADER_BYTES: usize = 10;
const FLAGS_AT: usize = 3;

/// The flag for an extra field.
const HAS_EXTRA: u8 = 4;

/// The id of our part of the field.
const ID: [u8; 2] = *b"QL";

/// A file with the time and the number in its name.
type Dated<'f> = ((i64, u32), &'f Listed);

pub(crate) struct Shelf {
    pub(super) location: Location,
    pub(super) place: Box<dyn Place>,
    /// A command whose catalogue was with the nodes, and that shows no backups with a timestamp.
    pub(super) is_single: bool,
    /// The catalogue, if the nodes keep it.
    pub(super) known: Option<Catalogue>,
}

impl Shelf {
    pub(crate) fn new(
        location: Location,
        timeout: Duration,
        stop: &Stop,
    ) -> Result<Self, ConfigError> {
        let place = location.address.open(Purpose::Restore(timeout), stop)?;
        Ok(Self { location, place, is_single: false, known: None })
    }

    /// Opens a target whose `command`, if it has one, stores files and must not be run.
    pub(crate) fn of(location: &Location, stop: &Stop) -> Result<Self, ArchiveError> {
        let readable = location.address.open(Purpose::Archive, stop);
        let shelf = readable.and_then(|_| Self::new(location.clone(), SILENCE_MAX, stop));
        shelf.map_err(|why| ArchiveError::Usage(format!("cannot use the target: {why}")))
    }

    pub(super) fn open(&self, name: &str) -> Result<Option<Reader>, FetchError> {
        match places::optional(self.place.get(name))? {
            None if self.is_single => Err(FetchError::NothingFetched(name.to_owned())),
            opened => Ok(opened),
        }
    }

    /// Reads the catalogue. The keys may allow reading only the backup.
    pub(super) fn catalogue(&mut self) -> Result<Catalogue, FetchError> {
        let is_command = self.place.kind() == PlaceKind::Command;
        self.is_single = is_command && !versions::has_versions(&*self.place);
        let name = self.place.name().to_owned();
        let file = format!("{name}{CATALOGUE}");
        if self.is_single {
            return Ok(self.known.clone().unwrap_or_default());
        }
        match self.place.read(&file) {
            Ok(bytes) => Catalogue::parse(&bytes).map_err(|why| FetchError::Catalogue {
                place: self.place.locate(&file),
                why,
                name,
            }),
            Err(PlaceError::Missing(_) | PlaceError::Denied(_)) => {
                Ok(self.known.clone().unwrap_or_default())
            }
            Err(error) => Err(error.into()),
        }
    }

    /// The states of the backups: those of the lists, and those that only a listing shows. The file
    /// of the configured name is always among them. `has_others` says that it is not the only one.
    pub(super) fn copies(
        &mut self,
        target: usize,
        (catalogue, archives): (&Catalogue, &[Archive]),
        has_others: bool,
    ) -> Vec<Stored> {
        let (plain, files) = (self.place.name().to_owned(), self.list());
        let names: BTreeSet<&str> = files.iter().map(|file| file.name.as_str()).collect();
        let is_shown = |name: &str| names.is_empty() || names.contains(name);
        let mut copies = catalogue.files();
        copies.retain(|copy| copy.is_taken || is_shown(&copy.name));
        let is_new = |copies: &[Entry], name: &str| copies.iter().all(|copy| copy.name != name);
        for copy in archives.iter().flat_map(Archive::copies) {
            if is_new(&copies, &copy.name) {
                copies.push(copy);
            }
        }
        let known: BTreeSet<String> = copies.iter().map(|copy| copy.name.clone()).collect();
        let unknown = files.iter().filter(|file| !known.contains(&file.name));
        let mut unknown: Vec<_> = unknown
            .filter_map(|file| Some((file.stored_at, time_of(&file.name, &plain)?, file)))
            .collect();
        crate::sorting::by_key(&mut unknown, |(stored_at, time, _)| (*stored_at, *time));
        let mut mute = Vec::new();
        for (count, (_, time, file)) in unknown.into_iter().rev().enumerate() {
            let label = if count < LABELS_MAX { self.label(&file.name) } else { None };
            match label {
                Some(copy) => copies.push(copy),
                None => mute.push((time, file)),
            }
        }
        self.is_single &= copies.is_empty() && mute.is_empty();
        let may_exist = is_shown(&plain);
        let is_compared = has_others || !copies.is_empty();
        if may_exist
            && is_compared
            && let Some(found) = self.label(&plain)
        {
            relabel(&mut copies, found);
        }
        let has_plain = !is_new(&copies, &plain);
        let mut all: Vec<Stored> =
            copies.into_iter().map(|copy| Stored::of(target, copy)).collect();
        let now = os::unix_milliseconds();
        let guessed = by_name(target, &all, (&files, mute), (&plain, now));
        all.extend(guessed);
        if !has_plain {
            let mut last = Stored::of(target, Entry { name: plain.clone(), ..Entry::default() });
            // Without any list, the configured name counts as the newest.
            let has_no_list = all.iter().all(|it| it.position.cluster.is_empty());
            if has_no_list
                && may_exist
                && let Some(newest) = all.last()
            {
                (last.position, last.copy.taken_at) =
                    (newest.position.clone(), newest.copy.taken_at);
                last.copy.index = u64::MAX;
            }
            all.push(last);
        }
        for state in &mut all {
            state.is_missing = !is_shown(&state.copy.name);
        }
        all
    }

    pub(super) fn shows(&self, name: &str) -> bool {
        self.place.stat(name).is_ok()
    }

    /// The bytes of a file, if the backend tells them without a download.
    pub(super) fn size(&self, name: &str) -> Option<u64> {
        if self.place.kind() != PlaceKind::Folder {
            return None;
        }
        self.place.stat(name).ok()?.bytes
    }

    /// What a file says of itself.
    fn label(&self, name: &str) -> Option<Entry> {
        let (keys, file) = (self.location.identities().ok()?, self.place.get(name).ok()?);
        let copy = read_label(keys.open(file).ok()?)?;
        Some(Entry { name: name.to_owned(), is_taken: true, ..copy })
    }

    /// The files beside the backups, as far as the backend tells.
    fn list(&self) -> Vec<Listed> {
        match self.place.list("") {
            Ok(files) => return files.unwrap_or_default(),
            // The keys need not allow it.
            Err(PlaceError::Denied(why)) => log::debug!("{why}"),
            Err(why) => log::warn!("cannot look for copies that no catalogue lists: {why}"),
        }
        Vec::new()
    }
}

/// Corrects the record of a name that backups take in turn, by the label that is `found` there.
fn relabel(copies: &mut Vec<Entry>, found: Entry) {
    let Some(listed) = copies.iter_mut().find(|copy| copy.name == found.name) else {
        return copies.push(found);
    };
    let (new, old) = (found.position(), listed.position());
    if new.continues(&old, false) {
        if (found.index, found.taken_at) != (listed.index, listed.taken_at) {
            *listed = found;
        }
    } else if listed.stored_sha256.is_none() || !old.continues(&new, false) {
        // The listed backup may have been set aside, or be lost. An older file is damage.
        copies.push(found);
    }
}

/// Places the `unlabelled` files, which only their names describe, behind the last `known` backup.
/// It takes those that are later than all of these. Those that are older than all are of no known
/// cluster.
fn by_name(
    target: usize,
    known: &[Stored],
    (files, mut mute): (&[Listed], Vec<Dated<'_>>),
    (plain, now): (&str, i64),
) -> Vec<Stored> {
    let last = known.iter().max_by_key(|it| (it.copy.sequence, it.copy.taken_at));
    let last_taken = known.iter().map(|it| it.copy.taken_at).max();
    let names: BTreeSet<&String> = known.iter().map(|it| &it.copy.name).collect();
    let stored = files.iter().filter(|file| names.contains(&file.name));
    let last_stored = stored.filter_map(|file| file.stored_at).max();
    let first_taken = known.iter().map(|it| it.copy.taken_at).min().unwrap_or(0);
    let older: Vec<_> =
        mute.extract_if(.., |((time, _), _)| *time < first_taken - first_taken % 1000).collect();
    mute.retain(|((time, _), file)| {
        // A name has whole seconds. One with a time in the future is from a wrong clock.
        last_taken.is_none_or(|last| (last - last % 1000..=now).contains(time))
            && file.stored_at.is_none_or(|stored| Some(stored) > last_stored)
            // With backups of one name, a file with a time is one that was set aside.
            && last.is_none_or(|last| last.copy.name != plain)
    });
    crate::sorting::by_key(&mut mute, |(time, _)| *time);
    let place = |((taken_at, number), file): Dated<'_>, last: Option<&Stored>| {
        let mut state =
            Stored::of(target, Entry { name: file.name.clone(), taken_at, ..Entry::default() });
        let rank = taken_at.unsigned_abs() + u64::from(number);
        state.position.changed.index = rank;
        if let Some(last) = last {
            (state.position, state.copy.replaces) =
                (last.position.clone(), last.copy.replaces.clone());
        }
        state.copy.index = rank;
        state
    };
    // Without a change they outrank nothing, even if a wrong clock has dated another timeline.
    let older =
        older.into_iter().map(|file| Stored { position: Position::default(), ..place(file, None) });
    older.chain(mute.into_iter().map(|file| place(file, last))).collect()
}

/// The time in the name of a timestamped backup, and its number among those of that second.
fn time_of(name: &str, plain: &str) -> Option<(i64, u32)> {
    let prefix = name.strip_suffix(plain)?.strip_suffix('_')?;
    let (time, number) = prefix.split_once('_').unwrap_or((prefix, "1"));
    if time.len() != TIME_DIGITS {
        return None;
    }
    let time = DateTime::strptime("%Y%m%d%H%M%S", time).ok()?;
    Some((TimeZone::UTC.to_timestamp(time).ok()?.as_millisecond(), number.parse().ok()?))
}

/// Puts the label into a gzip stream whose first header has no flags.
pub(crate) fn attach_label<R: Read>(mut packed: R, copy: &Entry) -> io::Result<impl Read + use<R>> {
    let mut head = vec![0; HEADER_BYTES];
    packed.read_exact(&mut head)?;
    // A catalogue gives the number, and the names of the tables have no limit.
    let copy = Entry { sequence: 0, tables: BTreeMap::new(), is_verified: false, ..copy.clone() };
    let mut text = serde_json::to_vec(&copy)?;
    text.extend(crc32c::crc32c(&text).to_le_bytes());
    if let Ok(length) = u16::try_from(text.len() + 4) {
        head[FLAGS_AT] |= HAS_EXTRA;
        head.extend([length.to_le_bytes(), ID, (length - 4).to_le_bytes()].concat());
        head.extend(text);
    }
    Ok(Cursor::new(head).chain(packed))
}

/// Reads the label at the start of a backup that is not encrypted.
pub(crate) fn read_label(mut copy: impl Read) -> Option<Entry> {
    let mut head = [0; HEADER_BYTES + 6];
    copy.read_exact(&mut head).ok()?;
    let [0x1f, 0x8b, _, HAS_EXTRA, .., first, second, low, high] = head else { return None };
    let mut field = vec![0; u16::from_le_bytes([low, high]).into()];
    copy.read_exact(&mut field).ok()?;
    let (text, sum) = field.split_last_chunk()?;
    let is_sound = [first, second] == ID && *sum == crc32c::crc32c(text).to_le_bytes();
    if is_sound { serde_json::from_slice(text).ok() } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_show_the_copies_that_a_stale_catalogue_lacks() {
        let files = [
            ("20260101000000_b", 9, "it is older"),
            ("20260102000000_b", 5, "it is listed"),
            ("20260103000000_b", 7, "later"),
            ("20260102000000_2_b", 6, "later"),
            ("20260103000000_other", 7, "it is of another name"),
            ("20260104000000_b", 4, "it was stored earlier"),
            ("20990101000000_b", 9, "its clock was wrong"),
        ];
        let listed = files.map(|(name, at, _)| Listed { name: name.into(), stored_at: Some(at) });
        let mute = listed.iter().filter(|file| file.name != files[1].0);
        let mute = mute.filter_map(|file| Some((time_of(&file.name, "b")?, file))).collect();
        let known =
            Entry { name: files[1].0.into(), taken_at: 1_767_312_000_500, ..Entry::default() };
        let found = by_name(0, &[Stored::of(0, known)], (&listed, mute), ("b", 1_800_000_000_000));
        let names: Vec<&str> = found.iter().map(|state| state.copy.name.as_str()).collect();
        assert_eq!(found[0].position, Position::default());
        assert_eq!(names, [files[0].0, files[3].0, files[2].0]);
    }

    #[test]
    fn a_label_comes_back_and_leaves_the_content_alone() {
        let copy = Entry { name: "a".into(), tag: "c-2-7.ab".into(), ..Entry::default() };
        let packed = crate::db::compress::compress(&b"content"[..]).unwrap();
        let (mut stored, mut content) = (Vec::new(), String::new());
        attach_label(packed, &copy).unwrap().read_to_end(&mut stored).unwrap();
        flate2::read::GzDecoder::new(&stored[..]).read_to_string(&mut content).unwrap();
        assert_eq!((read_label(&stored[..]), content.as_str()), (Some(copy), "content"));
        let mut changed = stored.clone();
        changed[memchr::memmem::find(&stored, b"c-2").unwrap()] = b'd';
        assert_eq!(read_label(&changed[..]), None);
        (0..100).for_each(|length| assert_eq!(read_label(&stored[..length]), None));
    }
}
