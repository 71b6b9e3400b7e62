//! Reads and writes the list of backups in a catalogue or an index one element at a time. With
//! thousands of backups, either file is too large to hold in memory as text or as a JSON tree.

use std::fmt;
use std::io::{BufReader, Read};

use serde::Deserializer;
use serde::de::{DeserializeSeed, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;
use serde_json::{Map, Value, json};

use crate::common::os;
use crate::common::util::compact_bytes::CompactBytes;

/// The key of the list in both files.
const KEY: &str = "copies";

/// Each pass over a long list frees megabytes, which would stay resident next to the buffers of the
/// following pass. Free memory is therefore returned after this many backups.
const BACKUPS_PER_RETURN: usize = 2000;

fn return_memory_after(count: usize) {
    if count.is_multiple_of(BACKUPS_PER_RETURN) {
        os::return_memory();
    }
}

/// Parses a JSON object, and passes the text of each backup to `each`. Returns the object with an
/// empty list.
pub(super) fn read(source: impl Read, each: &mut dyn FnMut(&str)) -> serde_json::Result<Value> {
    let mut parser = serde_json::Deserializer::from_reader(BufReader::new(source));
    let rest = parser.deserialize_map(Document(each))?;
    parser.end().map(|()| rest)
}

/// Appends the JSON text `rest`, whose list is empty, with `backups` in that list. `indent` is the
/// white space before each backup, and is empty in a compact text.
pub(super) fn write(
    to: &mut CompactBytes,
    rest: &str,
    indent: &str,
    backups: impl Iterator<Item = String>,
) {
    let key = rest.find(&format!("\"{KEY}\":")).expect("the text has the list");
    let (before, after) = rest.split_at(key + rest[key..].find(']').expect("it is empty"));
    to.push(before.as_bytes());
    let mut separator = "";
    for (backup, count) in backups.zip(1..) {
        return_memory_after(count);
        to.push([separator, indent, &backup].concat().as_bytes());
        separator = ",";
    }
    let outdent = if separator.is_empty() { "" } else { indent.strip_suffix("  ").unwrap_or("") };
    to.push([outdent, after].concat().as_bytes());
}

struct Document<'f>(&'f mut dyn FnMut(&str));

impl<'de> Visitor<'de> for Document<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<Value, A::Error> {
        let mut rest = Map::new();
        while let Some(key) = fields.next_key::<String>()? {
            let value = if key == KEY {
                fields.next_value_seed(List(&mut *self.0)).map(|()| json!([]))?
            } else {
                fields.next_value()?
            };
            rest.insert(key, value);
        }
        Ok(rest.into())
    }
}

struct List<'f>(&'f mut dyn FnMut(&str));

impl<'de> DeserializeSeed<'de> for List<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, field: D) -> Result<(), D::Error> {
        field.deserialize_seq(self)
    }
}

impl<'de> Visitor<'de> for List<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list of backups")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut backups: A) -> Result<(), A::Error> {
        let mut count = 0;
        while let Some(backup) = backups.next_element::<Box<RawValue>>()? {
            count += 1;
            return_memory_after(count);
            (self.0)(backup.get());
        }
        Ok(())
    }
}

/// Parses the text of one backup. A `Value` allows a key twice, which a struct would refuse.
pub(super) fn parse<T: serde::de::DeserializeOwned>(text: &str) -> Option<T> {
    serde_json::from_value(serde_json::from_str(text).ok()?).ok()
}
