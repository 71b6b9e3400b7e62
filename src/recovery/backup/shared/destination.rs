//! Normalises the destination of a backup target, so that two configurations can be compared
//! however they spell it. The result contains no secrets, so it also serves to describe and
//! identify a target.

use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use crate::common::os::{MountTable, fs};
use crate::common::util::{hex, target_url};
use crate::recovery::backends::BackendConfig;

/// The length of a target's id or digest. It is enough to distinguish the few targets of a cluster.
const HASH_BYTES: usize = 8;

/// Endpoints in these domains are equivalent to a bucket without `endpoint`.
const DEFAULT_DOMAINS: [&str; 2] = [".amazonaws.com", ".googleapis.com"];

#[derive(Debug, PartialEq, Eq)]
pub(in crate::recovery::backup) enum TargetDestination {
    Directory {
        dir: PathBuf,
        name: String,
    },
    Bucket {
        /// The host of `endpoint`; empty for Amazon's or Google's own service.
        host: String,
        url: String,
    },
    /// The command may hold a secret, so only the name of its backups is kept.
    Command {
        name: String,
    },
}

impl TargetDestination {
    pub(in crate::recovery::backup) fn from_address(address: &BackendConfig) -> Self {
        let text = |name| address.sub.clone().text(name).ok().flatten().unwrap_or_default();
        let (bucket, name) = (text("bucket"), text("name"));
        let url = match address.kind.as_str() {
            "file" => {
                let dir = Path::new(&text("dir")).components().collect();
                return Self::Directory { dir, name };
            }
            "s3" => format!("s3://{bucket}/{}", text("path").trim_start_matches('/')),
            "gcs" => format!("gs://{bucket}/{name}"),
            "ssh" => format!("ssh://{}{}/{}{name}", text("host"), text("dir"), text("subdir")),
            "rclone" => {
                format!("rclone:{}:{}/{}{name}", text("remote"), text("dir"), text("subdir"))
            }
            _ => return Self::Command { name },
        };
        Self::Bucket { host: host_of(&text("endpoint").to_ascii_lowercase()).to_owned(), url }
    }

    /// Returns the destination with this host's symbolic links resolved. This is called at startup,
    /// so it does not descend into a network share, or an automount point whose disk is missing.
    pub(in crate::recovery::backup) fn resolved(address: &BackendConfig) -> Self {
        match Self::from_address(address) {
            Self::Directory { dir, name } => {
                let outside = MountTable::read().resolve_up_to_blocking(&dir);
                Self::Directory { dir: outside.unwrap_or_else(|| real_path(&dir)), name }
            }
            other => other,
        }
    }

    /// Whether `other` is in or below the directory of these backups.
    pub(in crate::recovery::backup) fn contains(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Directory { dir, .. }, Self::Directory { dir: inner, .. }) => {
                inner.starts_with(dir)
            }
            (Self::Bucket { host, url }, Self::Bucket { host: other_host, url: inner }) => {
                host == other_host
                    && url.rfind('/').is_some_and(|at| inner.starts_with(&url[..=at]))
            }
            _ => false,
        }
    }

    /// The description that `/status` shows.
    pub(in crate::recovery::backup) fn describe(&self) -> String {
        match self {
            Self::Directory { dir, name } => format!("dir:{}, file:{name}", dir.display()),
            Self::Bucket { url, .. } => url.clone(),
            Self::Command { name } if name.is_empty() => "a command".to_owned(),
            Self::Command { name } => format!("a command, as {name}"),
        }
    }

    /// An id that is equal on all nodes that have this destination.
    pub(in crate::recovery::backup) fn id(&self) -> String {
        let host = if let Self::Bucket { host, .. } = self { host.as_str() } else { "" };
        short_hash(&json!([self.describe(), host]).to_string())
    }
}

/// The URL with which a client can read a target. It must contain no secrets, so a command target
/// has no URL.
pub(super) fn reader_url(address: &BackendConfig) -> Option<String> {
    let whole = match TargetDestination::from_address(address) {
        TargetDestination::Directory { dir, name } => {
            format!("file://{}/{name}", std::path::absolute(dir).ok()?.to_str()?)
        }
        TargetDestination::Bucket { url, .. } if address.is_bucket() => url,
        TargetDestination::Bucket { .. } | TargetDestination::Command { .. } => return None,
    };
    let (dir, name) = whole.rsplit_once('/')?;
    target_url::for_location(dir, name, |field| match address.sub.peek(field) {
        Some(Value::String(text)) => Some(text).filter(|text| !text.is_empty()),
        Some(other) => Some(other.to_string()),
        // The default of `force_path_style` differs between a URL and a file.
        None => (field == "force_path_style" && address.kind == "s3").then(|| "false".to_owned()),
    })
}

fn host_of(endpoint: &str) -> &str {
    let host = endpoint.split_once("://").map_or(endpoint, |(_, rest)| rest);
    let host = host.rsplit('@').next().unwrap_or(host).trim_end_matches('/');
    let host = host.trim_end_matches(":443").trim_end_matches(":80");
    if DEFAULT_DOMAINS.iter().any(|domain| host.ends_with(domain)) { "" } else { host }
}

pub(in crate::recovery::backup) fn short_hash(text: &str) -> String {
    hex::encode(&Sha256::digest(text)[..HASH_BYTES])
}

/// Resolves symbolic links in the part of a path that exists.
pub(in crate::recovery::backup) fn real_path(path: &Path) -> PathBuf {
    let resolve =
        |start: &Path| Some(fs::canonicalize(start).ok()?.join(path.strip_prefix(start).ok()?));
    let real = path.ancestors().find_map(resolve);
    // If the whole path exists, the join has added a trailing slash, which this removes.
    real.as_deref().unwrap_or(path).components().collect()
}
