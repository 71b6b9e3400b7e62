//! Reads AWS's files `~/.aws/config` and `~/.aws/credentials`, in the syntax of AWS's own client.
//!
//! A malformed line makes the whole file unusable, as it does for that client. Skipping it could
//! attach the settings of one profile to another, and so send backups to the wrong account. No error
//! quotes a line, because it may hold a key.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use configparser::ini::Ini;

use crate::common::fields::ConfigError;
use crate::common::fields::expand::EnvLookup;
use crate::common::text;

/// The values of a section, by their names in lower case. A nested block is one value of several
/// lines.
type Settings = BTreeMap<String, String>;

pub(super) struct AwsFile {
    pub(super) path: PathBuf,
    /// Why the file could not be read. It then counts as empty.
    pub(super) unread: Option<io::Error>,
    sections: BTreeMap<String, Settings>,
}

pub(super) struct AwsSection<'f> {
    file: &'f Path,
    settings: &'f Settings,
}

impl AwsFile {
    pub(super) fn config(variable: EnvLookup<'_>) -> Result<Self, ConfigError> {
        Self::read(variable, "AWS_CONFIG_FILE", "config")
    }

    pub(super) fn credentials(variable: EnvLookup<'_>) -> Result<Self, ConfigError> {
        Self::read(variable, "AWS_SHARED_CREDENTIALS_FILE", "credentials")
    }

    fn read(variable: EnvLookup<'_>, location: &str, name: &str) -> Result<Self, ConfigError> {
        let path =
            variable(location).or_else(|| Some(format!("{}/.aws/{name}", variable("HOME")?)));
        let text = match &path {
            Some(path) => text::read(Path::new(path)),
            None => Err(io::Error::other("HOME is not set")),
        };
        let path = PathBuf::from(path.unwrap_or_else(|| format!("~/.aws/{name}")));
        let sections = parse(text.as_deref().unwrap_or_default(), &path)?;
        Ok(Self { path, unread: text.err(), sections })
    }

    /// Returns the section `[NAME]`.
    pub(super) fn section(&self, name: &str) -> Option<AwsSection<'_>> {
        Some(AwsSection { file: &self.path, settings: self.sections.get(name)? })
    }

    /// Returns the section `[KIND NAME]`, whose name may be in quotes.
    pub(super) fn section_of_kind(&self, kind: &str, name: &str) -> Option<AwsSection<'_>> {
        let is_wanted = |header: &&String| {
            header.split_once(char::is_whitespace).is_some_and(|(first, rest)| {
                first == kind && rest.trim().trim_matches(['"', '\'']) == name
            })
        };
        self.section(self.sections.keys().find(is_wanted)?)
    }

    /// Returns the first result of `find` in the sections that a profile may have in `config`.
    pub(super) fn in_profile<T>(
        &self,
        name: &str,
        find: impl Fn(&AwsSection<'_>) -> Result<Option<T>, ConfigError>,
    ) -> Result<Option<T>, ConfigError> {
        let sections = [self.section_of_kind("profile", name), self.section(name)];
        sections.iter().flatten().find_map(|section| find(section).transpose()).transpose()
    }
}

impl AwsSection<'_> {
    /// Returns `None` if the setting is missing or empty.
    pub(super) fn value(&self, name: &str) -> Result<Option<String>, ConfigError> {
        // An indented line may be the wanted setting, which has become part of another value.
        let is_continued = |(key, value): &(&String, &String)| {
            value.contains('\n') && (*key == name || !value.starts_with('\n'))
        };
        if let Some((key, _)) = self.settings.iter().find(is_continued) {
            let problem = format!("the line after {key} is indented, and so continues its value");
            return Err(malformed(self.file, &problem));
        }
        Ok(self.settings.get(name).filter(|value| !value.is_empty()).cloned())
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.settings.contains_key(name)
    }

    /// Returns a setting that is indented below `block`.
    pub(super) fn nested(&self, block: &str, name: &str) -> Result<Option<String>, ConfigError> {
        let Some(text) = self.settings.get(block).filter(|text| text.contains('\n')) else {
            return Ok(None);
        };
        let settings = &parse(text, self.file)?.remove("").unwrap_or_default();
        AwsSection { file: self.file, settings }.value(name)
    }

    /// Whether the block exists, but nothing is indented below it.
    pub(super) fn has_empty(&self, block: &str) -> bool {
        self.settings.get(block).is_some_and(String::is_empty)
    }
}

/// Settings before the first header belong to the section with the empty name.
fn parse(text: &str, path: &Path) -> Result<BTreeMap<String, Settings>, ConfigError> {
    let mut syntax = Ini::new_cs();
    syntax.set_default_section("");
    syntax.set_multiline(true);
    // A key or a command may contain `#` and `;`.
    syntax.set_inline_comment_symbols(Some(&[]));
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    let sections = syntax.read(text).map_err(|problem| malformed(path, &problem))?;
    let convert = |(header, lines): (String, _)| {
        let settings = BTreeMap::<String, Option<String>>::from_iter(lines).into_iter();
        let settings = settings.map(|(name, value)| Some((name.to_ascii_lowercase(), value?)));
        let problem = || malformed(path, &format!("a line after [{header}] has no \"=\""));
        Ok((header.clone(), settings.collect::<Option<_>>().ok_or_else(problem)?))
    };
    sections.into_iter().map(convert).collect()
}

fn malformed(path: &Path, problem: &str) -> ConfigError {
    ConfigError::Rule(format!("{} is malformed ({problem}). Correct that file", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(text: &str, profile: &str) -> Result<Option<String>, String> {
        let path = PathBuf::from("keys");
        let read = || {
            let file = AwsFile { sections: parse(text, &path)?, path: path.clone(), unread: None };
            file.in_profile(profile, |section| section.value("key"))
        };
        read().map_err(|error: ConfigError| error.to_string())
    }

    #[test]
    fn each_way_of_writing_a_profile_gives_its_own_value() {
        for second in [
            "[test] # staging\nkey = b;#=",
            "[test];staging\r\nKEY=b;#=\r\n",
            "[ test ]\r; key = a\r  # key = a\rkey: b;#=",
            "[profile  \"test\"]\n  other = x\n  key = b;#=  ",
            "[Test]\nkey = c\n[profile test]\ns3 =\n  key = c\nkey = b;#=",
        ] {
            let text = format!("[default]\nkey = a\n\n{second}");
            assert_eq!(key(&text, "default"), Ok(Some("a".into())), "{second}");
            assert_eq!(key(&text, "test"), Ok(Some("b;#=".into())), "{second}");
        }
    }

    #[test]
    fn a_malformed_line_is_refused_and_not_shown() {
        for line in ["[hush", "hush]", "hush", "= hush", "  other = hush"] {
            let error = key(&format!("[default]\nkey = a\n{line}\nother = b"), "default");
            let error = error.unwrap_err();
            assert!(error.contains("keys is malformed") && !error.contains("hush"), "{error}");
        }
    }
}
