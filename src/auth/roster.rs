//! Parses the users file. The format is rqlite's, with stricter validation.
//!
//! Like rqlite, it accepts field names in any case, missing or `null` `perms`, repeated permissions
//! and a password for `*`. It rejects anything that could yield unintended rights or users. Entries
//! inherit no fields from each other.

use std::collections::BTreeMap;
use std::fmt;

use serde_core::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::Value;
use serde_json::value::RawValue;

use super::password::{Scheme, Stored};
use super::permission::{Permission, Permissions};

/// The user name that applies to every caller.
const EVERYBODY: &str = "*";

#[derive(Clone, Debug)]
pub(super) struct User {
    pub(super) password: Stored,
    pub(super) permissions: Permissions,
}

/// All users of a file.
#[derive(Clone, Debug, Default)]
pub(super) struct Roster {
    users: BTreeMap<String, User>,
    /// Permissions granted without a password.
    pub(super) everybody: Permissions,
    /// The password checked for unknown users, so that rejecting them takes equally long.
    decoy: Option<Stored>,
    /// Warnings about content that is valid but probably unintended.
    pub(super) notices: Vec<String>,
}

impl Roster {
    /// Parses a users file. An error names the entry and never includes a password.
    pub(super) fn read(bytes: &[u8]) -> Result<Self, String> {
        let text = str::from_utf8(bytes)
            .map_err(|_| "it is not UTF-8: save it in that encoding".to_owned())?;
        match text.trim_ascii_start().chars().next() {
            None => return Err("it is empty: it must hold a JSON array of users".to_owned()),
            Some('[') => {}
            Some(_) => return Err("it must be a JSON array of users: [{..}, {..}]".to_owned()),
        }
        let entries: Vec<&RawValue> =
            serde_json::from_str(text).map_err(|error| format!("it is not JSON: {error}"))?;
        let mut roster = Self::default();
        let mut has_everybody = false;
        for (place, entry) in entries.iter().enumerate() {
            let place = place + 1;
            let entry = Entry::read(entry).map_err(|why| format!("entry {place}: {why}"))?;
            let name = entry.name.clone();
            let called = |why: &str| format!("entry {place} (user {name:?}): {why}");
            let is_double = if name == EVERYBODY {
                std::mem::replace(&mut has_everybody, true)
            } else {
                roster.users.contains_key(&name)
            };
            if is_double {
                return Err(called("an entry before it has the same user"));
            }
            roster.add(entry).map_err(|why| called(&why))?;
        }
        roster.decoy = roster.commonest();
        if !has_everybody && roster.users.is_empty() {
            roster.notices.push("it names no user: nobody may do anything".to_owned());
        }
        Ok(roster)
    }

    fn add(&mut self, entry: Entry) -> Result<(), String> {
        let permissions = entry.permissions;
        if entry.name == EVERYBODY {
            self.everybody = permissions;
            return Ok(());
        }
        let text = entry.password.ok_or("it has no password")?;
        let password =
            Stored::read(&text).map_err(|why| format!("its password cannot be used: {why}"))?;
        if entry.name.contains(':') {
            let name = &entry.name;
            self.notices.push(format!("user {name:?} can never log in: its name contains a colon"));
        }
        if entry.name.trim() != entry.name || entry.name.contains(char::is_control) {
            let name = &entry.name;
            self.notices.push(format!(
                "user {name:?} has blanks around its name or control characters in it, and logs in only \
                 with them"
            ));
        }
        self.users.insert(entry.name, User { password, permissions });
        Ok(())
    }

    /// Picks the decoy from the most common hash scheme. It is plain text only if nothing is
    /// hashed, because a fast check would reveal that a user does not exist.
    fn commonest(&self) -> Option<Stored> {
        let mut counts: BTreeMap<Option<Scheme>, (usize, &Stored)> = BTreeMap::new();
        for user in self.users.values() {
            counts.entry(user.password.scheme()).or_insert((0, &user.password)).0 += 1;
        }
        let decoy =
            counts.into_iter().max_by_key(|(scheme, (count, _))| (scheme.is_some(), *count));
        decoy.map(|(_, (_, stored))| stored.clone())
    }

    /// Looks up a user. Never matches `*`.
    pub(super) fn find(&self, name: &[u8]) -> Option<(&str, &User)> {
        let name = str::from_utf8(name).ok()?;
        self.users.get_key_value(name).map(|(name, user)| (name.as_str(), user))
    }

    pub(super) fn decoy(&self) -> Option<&Stored> {
        self.decoy.as_ref()
    }

    /// The number of users, excluding `*`.
    pub(super) fn len(&self) -> usize {
        self.users.len()
    }

    /// Whether any password is stored as plain text.
    pub(super) fn holds_plain(&self) -> bool {
        self.users.values().any(|user| user.password.scheme().is_none())
    }
}

/// One element of the array.
struct Entry {
    name: String,
    password: Option<String>,
    permissions: Permissions,
}

impl Entry {
    fn read(raw: &RawValue) -> Result<Self, String> {
        if !raw.get().starts_with('{') {
            return Err("it is no object".to_owned());
        }
        let Fields(fields) = serde_json::from_str(raw.get()).map_err(|_| "it is not JSON")?;
        let (mut name, mut password, mut permissions) = (None, None, None);
        for (field, value) in fields {
            let is_first = match field.to_ascii_lowercase().as_str() {
                "username" => name.replace(text(value, "username")?).is_none(),
                "password" => password.replace(text(value, "password")?).is_none(),
                "perms" => permissions.replace(names(value)?).is_none(),
                _ => {
                    return Err(format!(
                        "there is no field {field:?}: the fields are username, password and perms"
                    ));
                }
            };
            if !is_first {
                return Err(format!("it has the field {field:?} twice"));
            }
        }
        let name = name.ok_or("it has no username")?;
        if name.is_empty() {
            return Err("its username is empty".to_owned());
        }
        let mut allowed = Permissions::default();
        for permission in permissions.unwrap_or_default() {
            let known = Permission::named(&permission);
            let one = known.ok_or_else(|| unknown(&name, &permission))?;
            allowed.insert(one);
        }
        Ok(Self { name, password, permissions: allowed })
    }
}

fn unknown(user: &str, permission: &str) -> String {
    let known: Vec<&str> = Permission::ALL.iter().map(|one| one.name()).collect();
    format!(
        "user {user:?} has no permission {permission:?}: valid permissions are {}",
        known.join(", ")
    )
}

fn text(value: Value, field: &str) -> Result<String, String> {
    match value {
        Value::String(text) => Ok(text),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::Array(_) | Value::Object(_) => {
            Err(format!("its {field} is not a text"))
        }
    }
}

fn names(value: Value) -> Result<Vec<String>, String> {
    match value {
        Value::Null => Ok(Vec::new()),
        Value::Array(values) => values.into_iter().map(|value| text(value, "permission")).collect(),
        Value::Bool(_) | Value::Number(_) | Value::String(_) | Value::Object(_) => {
            Err("its perms are not an array of names".to_owned())
        }
    }
}

/// An object's fields in order, including duplicates.
struct Fields(Vec<(String, Value)>);

impl<'de> Deserialize<'de> for Fields {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct All;
        impl<'de> Visitor<'de> for All {
            type Value = Fields;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Fields, A::Error> {
                let mut fields = Vec::new();
                while let Some(field) = map.next_entry()? {
                    fields.push(field);
                }
                Ok(Fields(fields))
            }
        }
        deserializer.deserialize_map(All)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::Needed;

    fn allows(roster: &Roster, name: &str, permission: Permission) -> bool {
        let user = roster.find(name.as_bytes());
        user.is_some_and(|(_, user)| user.permissions.cover(Needed::All(&[permission])))
    }

    #[test]
    fn a_file_of_rqlites_is_read_and_inherits_nothing() {
        let roster = Roster::read(
            br#" [
              {"username": "bob", "password": "s1", "perms": ["all"]},
              {"Username": "mary", "PASSWORD": "s1", "perms": ["query", "query", "backup"]},
              {"username": "none", "password": "s1"},
              {"username": "null", "password": "s1", "perms": null},
              {"username": "a:b", "password": "s1", "perms": []},
              {"username": "*", "password": "ignored", "perms": ["status", "ready"]}
            ] "#,
        )
        .unwrap();
        assert_eq!((roster.len(), roster.holds_plain()), (5, true));
        assert!(allows(&roster, "bob", Permission::Load));
        assert!(allows(&roster, "mary", Permission::Backup));
        assert!(!allows(&roster, "mary", Permission::Execute));
        for nobody in ["none", "null", "a:b", "*", "", "Bob"] {
            assert!(!allows(&roster, nobody, Permission::Query), "{nobody}");
        }
        assert!(roster.everybody.cover(Needed::All(&[Permission::Status, Permission::Ready])));
        assert!(!roster.everybody.cover(Needed::All(&[Permission::Query])));
        assert_eq!(roster.notices.len(), 1, "the colon");
        assert_eq!(Roster::read(b"[]").unwrap().notices.len(), 1, "nobody");
    }

    #[test]
    fn a_file_that_is_wrong_is_refused_by_naming_the_entry() {
        let good = r#"{"username":"a","password":"hunter2","perms":["all"]}"#;
        for (entry, why) in [
            (r#"{"username":"b"}"#, "entry 2 (user \"b\"): it has no password"),
            (r#"{"username":"b","password":""}"#, "(user \"b\"): its password cannot be used"),
            (r#"{"username":"b","password":"$2b$x"}"#, "bcrypt hash is damaged"),
            (r#"{"username":"b","password":7}"#, "entry 2: its password is not a text"),
            (r#"{"username":"a","password":"hunter2"}"#, "an entry before it has the same user"),
            (r#"{"username":"","password":"hunter2"}"#, "entry 2: its username is empty"),
            (r#"{"password":"hunter2"}"#, "entry 2: it has no username"),
            (r#"{"username":"b","password":"hunter2","perms":["exec"]}"#, "no permission \"exec\""),
            (r#"{"username":"b","password":"hunter2","perms":"all"}"#, "not an array of names"),
            (r#"{"username":"b","password":"hunter2","perms":[1]}"#, "permission is not a text"),
            (r#"{"username":"b","password":"hunter2","roles":[]}"#, "there is no field \"roles\""),
            (r#"{"username":"b","password":"hunter2","Password":"x"}"#, "\"Password\" twice"),
            (r#"{"username":"*"},{"username":"*","perms":[]}"#, "entry 3 (user \"*\")"),
            ("\"hunter2\"", "entry 2: it is no object"),
            ("{", "it is not JSON"),
        ] {
            let said = Roster::read(format!("[{good},{entry}]").as_bytes()).unwrap_err();
            assert!(said.contains(why) && !said.contains("hunter2"), "{entry}: {said}");
        }
        for text in ["", " \n", "{}", "null", "\"hunter2\"", "[", "[] []", "\u{feff}[]"] {
            let said = Roster::read(text.as_bytes()).unwrap_err();
            assert!(said.starts_with("it ") && !said.contains("hunter2"), "{text}: {said}");
        }
        assert!(Roster::read(b"[\"\xff\"]").is_err());
    }
}
