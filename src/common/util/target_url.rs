//! Parses the URL of a backup target (a destination for backups), such as
//! `s3://bucket/app?keep=7d`, and converts it to the equivalent JSON configuration.
//!
//! Such a URL is accepted wherever the path of a targets file is. It must not contain secrets,
//! because it appears in command lines and messages. No error quotes a parameter's value, which may
//! be a secret that was given by mistake.
//!
//! The `url` crate does not suit, because it changes a location without an error: it resolves `..`,
//! and reads a `+` in a query as a space.

use std::collections::BTreeMap;
use std::path::Path;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use serde_json::{Value, json};

/// The default name of the backups in a URL's directory. Stored targets depend on it, so it must
/// not change.
pub(crate) const NAME_DEFAULT: &str = "quorlite.db.gz";

const RCLONE: &str = "rclone:";

/// How long backups are retained if the URL has no `keep`, and the target is new.
const KEEP_DEFAULT: &str = "30d";

/// The time between backups if the URL turns the archive (`log`) off and sets no schedule. With the
/// default retention, this keeps 30 backups.
const INTERVAL_DEFAULT: &str = "24h";

/// If a path ends in one of these, its last segment is the name of the backups, as in `/status`.
const ENDINGS: [&str; 4] = [".gz", ".zst", ".zstd", ".age"];

/// The characters that are percent-encoded when a URL is built.
const ENCODED: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'/').remove(b':');

/// The parameters that become fields of `sub`, the JSON object with the backend's settings.
const BACKEND_PARAMS: [&str; 9] = [
    "endpoint",
    "region",
    "force_path_style",
    "ca_cert",
    "credentials_path",
    "storage_class",
    "server_side_encryption",
    "sse_kms_key_id",
    "kms_key_name",
];

/// The backend parameters that specify where a bucket is.
const SERVICE_PARAMS: [&str; 3] = ["endpoint", "region", "force_path_style"];

/// The parameters that become fields of `keep`.
const KEEP_PARAMS: [&str; 3] = ["daily", "weekly", "monthly"];

/// The parameters that only `-auto-restore` accepts.
const RESTORE_PARAMS: [&str; 6] =
    ["at", "before", "timeline", "settings", "allow_anonymous", "continue_on_failure"];

/// The parameters that are needed to read backups, in addition to the backend parameters.
const READER_PARAMS: [&str; 2] = ["name", "identity_file"];

/// The parameters that control how backups are taken and stored.
const WRITER_PARAMS: [&str; 12] = [
    "keep",
    "recipient",
    "encrypt",
    "label",
    "append_only",
    "max_rate",
    "min_free",
    "log",
    "interval",
    "schedule",
    "same_disk",
    "alive",
];

const PARAMETERS: [&[&str]; 5] =
    [&WRITER_PARAMS, &KEEP_PARAMS, &BACKEND_PARAMS, &READER_PARAMS, &RESTORE_PARAMS];

pub(crate) struct TargetUrl<'a> {
    /// The text before the parameters.
    location: &'a str,
    /// The value of the JSON field `type`.
    kind: &'static str,
    /// The bucket, the host, or the remote of `rclone` with its colon and any slash after that.
    bucket: &'a str,
    /// The decoded segments of the path.
    segments: Vec<String>,
    parameters: Vec<(&'a str, String)>,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum UrlError {
    #[error(
        "a URL must be like s3://BUCKET/PATH, gs://BUCKET/PATH, file:///PATH, ssh://HOST/PATH or \
         rclone:REMOTE:PATH"
    )]
    Malformed,
    #[error(
        "a URL must not contain credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY \
         instead"
    )]
    Secret,
    #[error("a URL must not contain a password: let ssh log in with a key")]
    Password,
    #[error("a URL names the bucket, not its host: write s3://BUCKET/PATH?endpoint=HOST:PORT")]
    Host,
    #[error("a URL must be UTF-8 without control characters, \"#\" or \"..\"; write # as %23")]
    InvalidCharacters,
    #[error(
        "the URL has the unknown parameter \"{0}\"; it accepts {all}",
        all = PARAMETERS.concat().join(", ")
    )]
    Unknown(String),
    #[error("{0} is given twice: keep one")]
    Duplicate(String),
    #[error("{0} must be {1}")]
    InvalidValue(String, &'static str),
}

impl<'a> TargetUrl<'a> {
    pub(crate) fn parse(text: &'a str) -> Result<Self, UrlError> {
        let (location, query) = text.split_once('?').unwrap_or((text, ""));
        let (kind, bucket, path) = split_location(location)?;
        let mut segments: Vec<_> = decode(path)?.split('/').map(str::to_owned).collect();
        segments.retain(|segment| !segment.is_empty() && segment != ".");
        if segments.iter().any(|segment| segment == "..") {
            return Err(UrlError::InvalidCharacters);
        }
        let mut url = Self { location, kind, bucket, segments, parameters: Vec::new() };
        for pair in query.split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            url.add(name, decode(value)?)?;
        }
        if url.value("encrypt").is_some() && url.value("recipient").is_some() {
            return Err(UrlError::InvalidValue(
                "encrypt".to_owned(),
                "left out if there is a recipient",
            ));
        }
        Ok(url)
    }

    pub(crate) fn add(&mut self, name: &'a str, value: String) -> Result<(), UrlError> {
        let expected = match name {
            "access_key_id" | "secret_access_key" => return Err(UrlError::Secret),
            "endpoint" if value.contains('@') => return Err(UrlError::Secret),
            _ if !PARAMETERS.concat().contains(&name) => {
                return Err(UrlError::Unknown(name.escape_debug().to_string()));
            }
            _ if name != "recipient" && self.value(name).is_some() => {
                return Err(UrlError::Duplicate(name.to_owned()));
            }
            _ if value.is_empty() => "given a value",
            _ if value.starts_with("AGE-SECRET-KEY-") => "no secret key",
            _ if !matches!(self.kind, "s3" | "gcs") && BACKEND_PARAMS.contains(&name) => {
                "left out for a directory"
            }
            "keep" if !value.ends_with(char::is_alphabetic) => "a duration, such as 30d",
            "keep" if bare_minutes(&value).is_some() => {
                "like 180d for six months, or 0h6m for six minutes"
            }
            "name" if value.contains('/') => "a plain file name",
            "encrypt" if value != "false" => "false; to encrypt, give a recipient",
            _ => {
                self.parameters.push((name, value));
                return Ok(());
            }
        };
        Err(UrlError::InvalidValue(name.to_owned(), expected))
    }

    pub(crate) fn value(&self, name: &str) -> Option<&str> {
        self.parameters
            .iter()
            .find(|parameter| parameter.0 == name)
            .map(|parameter| parameter.1.as_str())
    }

    /// Returns the name of a parameter in this URL that only `-auto-restore` accepts, if there is
    /// one.
    pub(crate) fn restore_parameter(&self) -> Option<&'static str> {
        RESTORE_PARAMS.into_iter().find(|name| self.value(name).is_some())
    }

    /// Whether a client may safely use this URL if a node supplies it. The URL must not refer to a
    /// credentials, key or CA file of the client, or to a host that would receive the client's
    /// Google token, and must not start a program.
    pub(crate) fn is_safe_from_node(&self) -> bool {
        let is_safe = |name| name == "name" || self.kind == "s3" && SERVICE_PARAMS.contains(&name);
        !matches!(self.kind, "ssh" | "rclone")
            && self.parameters.iter().all(|(name, _)| is_safe(*name))
    }

    /// Returns the target as it would be written in a targets file.
    pub(crate) fn to_json(&self) -> Value {
        let (sub, name) = self.sub_and_name();
        let mut target =
            json!({ "type": self.kind, "timestamp": true, "verify": true, "log": "10s" });
        target["sub"] = sub;
        if name.ends_with(".zst") || name.ends_with(".zstd") {
            target["compress"] = json!("zstd");
        }
        let (mut keep, mut recipients) = (Value::Null, Vec::new());
        for (name, text) in &self.parameters {
            let value = Value::from(text.as_str());
            match *name {
                "name" | "keep" | "encrypt" => {}
                "recipient" => recipients.push(value),
                "identity_file" => target["encrypt"][name] = value,
                "log" if text == "off" => target[name] = Value::Null,
                _ if BACKEND_PARAMS.contains(name) => target["sub"][name] = value,
                _ if KEEP_PARAMS.contains(name) => keep[name] = value,
                _ => target[name] = value,
            }
        }
        if ["log", "interval", "schedule"].iter().all(|name| target[name].is_null()) {
            target["interval"] = INTERVAL_DEFAULT.into();
        }
        let within = if keep.is_null() { &mut keep } else { &mut keep["within"] };
        *within = self.value("keep").unwrap_or(KEEP_DEFAULT).into();
        target["keep"] = keep;
        if self.value("keep").is_none() {
            target["default_keep"] = true.into();
        }
        if !recipients.is_empty() {
            target["encrypt"]["recipients"] = recipients.into();
        } else if self.value("encrypt").is_some() && target["encrypt"].is_null() {
            target["encrypt"] = false.into();
        }
        target
    }

    /// Returns the backend's JSON object (`sub`) with the location, and the name of the backups.
    fn sub_and_name(&self) -> (Value, &str) {
        let (dir, name) = match (self.value("name"), self.segments.split_last()) {
            (None, Some((last, dir))) if is_backup_name(last) => (dir, last.as_str()),
            (name, _) => (&self.segments[..], name.unwrap_or(NAME_DEFAULT)),
        };
        let dir = dir.join("/");
        if self.kind == "file" {
            return (json!({ "dir": format!("/{dir}"), "name": name }), name);
        }
        if self.kind == "ssh" {
            return (json!({ "host": self.bucket, "dir": format!("/{dir}"), "name": name }), name);
        }
        if let Some((remote, root)) = self.bucket.split_once(':') {
            return (
                json!({ "remote": remote, "dir": format!("{root}{dir}"), "name": name }),
                name,
            );
        }
        let (field, key) = (if self.kind == "s3" { "path" } else { "name" }, dir + "/" + name);
        (json!({ "bucket": self.bucket, field: key.trim_start_matches('/') }), name)
    }

    /// Whether the URL specifies the name of the backups, and not only their directory.
    pub(crate) fn names_backups(&self) -> bool {
        self.value("name").is_some()
            || self.segments.last().is_some_and(|last| is_backup_name(last))
    }

    /// Returns the URL for reading the backups called `name` in the subdirectory `dir`.
    pub(crate) fn below(&self, dir: &str, name: &str) -> Option<String> {
        Some(reader_part(self.whole_below(dir, name)?.as_ref()))
    }

    /// Like [`Self::below`], with all parameters.
    pub(crate) fn whole_below(&self, dir: &str, name: &str) -> Option<String> {
        let (start, dir) = (self.location.trim_end_matches('/'), utf8_percent_encode(dir, ENCODED));
        // For `rclone`, `REMOTE:` is the home directory, and `REMOTE:/` the root.
        let location =
            format!("{start}{}{dir}", if self.location.ends_with(':') { "" } else { "/" });
        let mut url = TargetUrl::parse(location.trim_end_matches('/')).ok()?;
        url.parameters.clone_from(&self.parameters);
        if name != NAME_DEFAULT || url.names_backups() {
            url.add("name", name.to_owned()).ok()?;
        }
        Some(url.to_text())
    }

    pub(crate) fn to_text(&self) -> String {
        let mut text = self.location.to_owned();
        for (position, (name, value)) in self.parameters.iter().enumerate() {
            let separator = if position == 0 { '?' } else { '&' };
            text += &format!("{separator}{name}={}", utf8_percent_encode(value, ENCODED));
        }
        text
    }
}

/// Returns the type, the bucket and the path of a URL without parameters.
fn split_location(location: &str) -> Result<(&'static str, &str, &str), UrlError> {
    if let Some(rest) = location.strip_prefix(RCLONE) {
        let colon = rest.find(':').filter(|at| *at > 0).ok_or(UrlError::Malformed)?;
        let (remote, path) =
            rest.split_at(colon + 1 + usize::from(rest[colon..].starts_with(":/")));
        // A connection string may hold a secret.
        return if remote.contains(',') {
            Err(UrlError::Malformed)
        } else {
            Ok(("rclone", remote, path))
        };
    }
    let (scheme, rest) = location.split_once("://").ok_or(UrlError::Malformed)?;
    let (bucket, path) = rest.split_once('/').unwrap_or((rest, ""));
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "-._".contains(letter);
    let has_password =
        rest.rsplit_once('@').is_some_and(|(user, _)| user.contains(':') && !user.contains('/'));
    let kind = match (scheme.to_ascii_lowercase().as_str(), bucket) {
        ("ssh", _) if has_password => return Err(UrlError::Password),
        ("ssh", _) if !bucket.is_empty() && !path.is_empty() => "ssh",
        _ if bucket.contains([':', '@']) && rest.contains('@') => return Err(UrlError::Secret),
        ("s3", _) if bucket.contains(':') => return Err(UrlError::Host),
        ("file", "" | "localhost") if !path.is_empty() => "file",
        _ if bucket.is_empty() || !bucket.chars().all(is_plain) => return Err(UrlError::Malformed),
        ("s3", _) => "s3",
        ("gs", _) => "gcs",
        _ => return Err(UrlError::Malformed),
    };
    Ok((kind, bucket, path))
}

fn is_backup_name(segment: &str) -> bool {
    ENDINGS.iter().any(|ending| segment.ends_with(ending))
}

/// Returns the number in a retention such as `6m`, which means minutes although the user may have
/// meant months.
pub(crate) fn bare_minutes(keep: &str) -> Option<u32> {
    keep.trim().strip_suffix('m')?.parse().ok()
}

/// Builds the URL of the backups called `name` in a directory such as `s3://bucket/app`. `sub`
/// looks up the backend's settings by name.
pub(crate) fn for_location(
    dir: &str,
    name: &str,
    sub: impl Fn(&str) -> Option<String>,
) -> Option<String> {
    let location = utf8_percent_encode(dir, ENCODED).to_string();
    let mut url = TargetUrl::parse(&location).ok()?;
    url.add("name", name.to_owned()).ok()?;
    for name in SERVICE_PARAMS {
        if let Some(value) = sub(name) {
            url.add(name, value).ok()?;
        }
    }
    Some(url.to_text())
}

pub(crate) fn is_parameter(name: &str) -> bool {
    PARAMETERS.concat().contains(&name)
}

/// The reverse of [`TargetUrl::to_json`], for a directory or a bucket, without its credentials.
/// Returns `None` if no URL has all the settings of `target`.
pub(crate) fn from_json(target: &Value) -> Option<String> {
    let wanted = plain_settings(target);
    let get = |path: &str| wanted.get(path).map(String::as_str);
    let whole = match get("/type")? {
        "file" => format!("file://{}/{}", get("/sub/dir")?, get("/sub/name")?),
        "s3" => format!("s3://{}/{}", get("/sub/bucket")?, get("/sub/path")?),
        "gcs" => format!("gs://{}/{}", get("/sub/bucket")?, get("/sub/name")?),
        _ => return None,
    };
    let (dir, name) = whole.rsplit_once('/')?;
    let location = utf8_percent_encode(dir, ENCODED).to_string();
    let mut url = TargetUrl::parse(&location).ok()?;
    if name != NAME_DEFAULT || url.names_backups() {
        url.add("name", name.to_owned()).ok()?;
    }
    let defaults = plain_settings(&url.to_json());
    for (path, value) in wanted.iter().filter(|(path, value)| defaults.get(*path) != Some(*value)) {
        let name = match path.rsplit_once('/')? {
            ("/encrypt/recipients", _) => "recipient",
            (_, "within") => "keep",
            (_, name) => name,
        };
        url.add(name, value.clone()).ok()?;
    }
    if get("/log").is_none() {
        url.add("log", "off".to_owned()).ok()?;
    }
    // With an endpoint, a URL has another default than a file.
    let implies_style = url.kind == "s3" && get("/sub/endpoint").is_some();
    let text = url.to_text();
    let is_exact = plain_settings(&TargetUrl::parse(&text).ok()?.to_json()) == wanted
        && (!implies_style || get("/sub/force_path_style").is_some());
    is_exact.then_some(text)
}

/// Returns the values of a target as text, by their JSON pointers, so that two spellings of the same
/// settings are equal. Leaves out the credentials, and a retention that is only a default.
fn plain_settings(target: &Value) -> BTreeMap<String, String> {
    let (mut settings, mut open) = (BTreeMap::new(), vec![(String::new(), target)]);
    while let Some((path, value)) = open.pop() {
        let below = |name: &dyn std::fmt::Display| format!("{path}/{name}");
        match value {
            Value::Object(fields) => {
                open.extend(fields.iter().map(|(name, value)| (below(name), value)));
            }
            Value::Array(values) => {
                open.extend(values.iter().zip(0..).map(|(value, at)| (below(&at), value)));
            }
            Value::Null => {}
            _ if path.starts_with("/keep/") && *value == 0 => {}
            _ => {
                let path = if path == "/keep" { "/keep/within".to_owned() } else { path };
                settings
                    .insert(path, value.as_str().map_or_else(|| value.to_string(), str::to_owned));
            }
        }
    }
    if settings.contains_key("/default_keep") {
        settings.remove("/keep/within");
    }
    for name in ["access_key_id", "secret_access_key", "credentials_path"] {
        settings.remove(&format!("/sub/{name}"));
    }
    settings
}

/// Whether the text begins with a URL scheme, supported or not.
pub(crate) fn is_url(text: &str) -> bool {
    let is_scheme = |scheme: &str| {
        !scheme.is_empty() && scheme.bytes().all(|byte| byte.is_ascii_alphanumeric())
    };
    text.starts_with(RCLONE) || text.split_once("://").is_some_and(|(scheme, _)| is_scheme(scheme))
}

/// Returns `source` as a URL, if a URL was given in place of a file.
pub(crate) fn url_in(source: &Path) -> Option<&str> {
    source.to_str().filter(|text| is_url(text))
}

/// Formats `source` for reading backups: a file's path unchanged, or a URL with only the parameters
/// that reading needs. An invalid URL becomes the placeholder `URL`.
pub(crate) fn reader_part(source: &Path) -> String {
    let Some(text) = url_in(source) else { return source.display().to_string() };
    let Ok(mut url) = TargetUrl::parse(text) else { return "URL".to_owned() };
    url.parameters
        .retain(|(name, _)| BACKEND_PARAMS.contains(name) || READER_PARAMS.contains(name));
    url.to_text()
}

/// Percent-decodes a part of a URL. A `+` is kept, because a time may contain one.
fn decode(text: &str) -> Result<String, UrlError> {
    match percent_decode_str(text).decode_utf8() {
        Ok(plain) if !text.contains('#') && !plain.contains(char::is_control) => Ok(plain.into()),
        Ok(_) | Err(_) => Err(UrlError::InvalidCharacters),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn target(url: &str) -> Value {
        TargetUrl::parse(url).unwrap().to_json()
    }

    #[test]
    fn a_target_gives_its_url_again_if_there_is_one() {
        for url in [
            "file:///my%20disk",
            "file:///b?name=b.zst&append_only=true&keep=30d&same_disk=true",
            "s3://b/app?recipient=age1a&recipient=age1b&monthly=3&keep=7d&max_rate=1M",
            "s3://b?interval=24h&endpoint=http://h:1&force_path_style=true&region=r&log=off",
            "gs://b/app?encrypt=false&label=far&log=1m&schedule=0%203%20%2A%20%2A%20%2A",
        ] {
            assert_eq!(from_json(&target(url)).as_deref(), Some(url));
        }
        for (field, value) in
            [("keep", json!(7)), ("verify", json!(false)), ("timestamp", Value::Null)]
        {
            let mut target = target("file:///b?keep=1d");
            target[field] = value;
            assert_eq!(from_json(&target), None, "{field}");
        }
    }

    #[test]
    fn equivalent_urls_give_the_same_location() {
        let usual = json!({ "bucket": "b", "path": "app/quorlite.db.gz" });
        for end in ["app", "app/", "/./%61pp//?", "app?recipient=age1x", "app/quorlite.db.gz/"] {
            assert_eq!(target(&format!("s3://b/{end}"))["sub"], usual, "{end}");
        }
        assert_eq!(target("GS://b")["sub"], json!({ "bucket": "b", "name": NAME_DEFAULT }));
        assert_eq!(
            target("file:///$A/b.gz?name=c")["sub"],
            json!({ "dir": "/$A/b.gz", "name": "c" })
        );
    }

    #[test]
    fn programs_get_their_host_and_directory() {
        let sub = |field: &str, host, dir| json!({ field: host, "dir": dir, "name": NAME_DEFAULT });
        assert_eq!(target("ssh://u@h:22/~/a%20b")["sub"], sub("host", "u@h:22", "/~/a b"));
        for (url, dir, below) in
            [("r:", "", "r:x"), ("r:/", "/", "r:/x"), ("r:a/b", "a/b", "r:a/b/x")]
        {
            let url = format!("rclone:{url}");
            assert_eq!(target(&url)["sub"], sub("remote", "r", dir));
            let url = TargetUrl::parse(&url).unwrap();
            assert_eq!(url.below("x/", NAME_DEFAULT), Some(format!("rclone:{below}")));
            assert!(!url.is_safe_from_node());
        }
    }

    #[test]
    fn parameters_become_fields() {
        let url = "s3://b/a.zst?keep=7d&monthly=3&recipient=x&recipient=y&region=r&label=a%26b+c";
        let expected = json!({
            "type": "s3", "timestamp": true, "verify": true, "log": "10s", "compress": "zstd",
            "keep": { "within": "7d", "monthly": "3" }, "encrypt": { "recipients": ["x", "y"] },
            "label": "a&b+c", "sub": { "bucket": "b", "path": "a.zst", "region": "r" },
        });
        assert_eq!((target(url), target("s3://b")["keep"].take()), (expected, json!("30d")));
        assert_eq!(reader_part(url.as_ref()), "s3://b/a.zst?region=r");
    }

    #[test]
    fn a_wrong_url_is_refused_and_never_shown() {
        for (url, words) in [
            ("ftp://b/a", "must be like"),
            ("file://mnt/a", "must be like"),
            ("s3:///a", "must be like"),
            ("rclone:a", "must be like"),
            ("rclone:a,pass=hush:b", "must be like"),
            ("ssh://user:hush@host/a", "not contain a password"),
            ("s3://id:hush/hush@b/a", "not contain credentials"),
            ("s3://b?secret_access_key=hush", "not contain credentials"),
            ("s3://b?recipient=AGE-SECRET-KEY-hush", "no secret key"),
            ("s3://host:9000/b", "?endpoint="),
            ("s3://b/a/%2e%2e", "\"..\""),
            ("s3://b?kepe=hush", "unknown parameter \"kepe\""),
            ("s3://b?keep=30", "such as 30d"),
            ("s3://b?keep=6m", "six months"),
            ("s3://b?keep=1d&keep=2d", "twice"),
            ("s3://b?recipient=", "given a value"),
            ("file:///a?region=r", "for a directory"),
        ] {
            let message = TargetUrl::parse(url).err().expect(url).to_string();
            assert!(message.contains(words) && !message.contains("hush"), "{url}: {message}");
            assert_eq!(reader_part(url.as_ref()), "URL");
        }
    }
}
