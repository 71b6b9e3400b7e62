//! Tells whether two configurations name the same place, however they spell it.

use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use crate::backends::BackendConfig;
use crate::os::{MountTable, fs};
use crate::util::{hex, target_url};

/// Enough to tell a cluster's few targets apart.
const HASH_BYTES: usize = 8;

/// The hosts that a bucket without `endpoint` has too.
const DEFAULT_DOMAINS: [&str; 2] = [".amazonaws.com", ".googleapis.com"];

#[derive(Debug, PartialEq, Eq)]
pub(in crate::backup) enum TargetDestination {
    Folder {
        folder: PathBuf,
        name: String,
    },
    Bucket {
        host: String,
        url: String,
    },
    /// The command may hold a secret, so only the name of its backups is kept.
    Command {
        name: String,
    },
}

impl TargetDestination {
    pub(in crate::backup) fn of(address: &BackendConfig) -> Self {
        let text = |name| address.sub.clone().text(name).ok().flatten().unwrap_or_default();
        let (bucket, name) = (text("bucket"), text("name"));
        let url = match address.kind.as_str() {
            "file" => {
                let folder = Path::new(&text("dir")).components().collect();
                return Self::Folder { folder, name };
            }
            "s3" => format!("s3://{bucket}/{}", text("path").trim_start_matches('/')),
            "gcs" => format!("gs://{bucket}/{name}"),
            _ => return Self::Command { name },
        };
        Self::Bucket { host: host_of(&text("endpoint").to_ascii_lowercase()).to_owned(), url }
    }

    /// Follows the symbolic links of this host. The start calls this, so it does not look inside a
    /// network share or an automount point that lacks its disk.
    pub(in crate::backup) fn on_this_box(address: &BackendConfig) -> Self {
        match Self::of(address) {
            Self::Folder { folder, name } => {
                let outside = MountTable::read().resolve_up_to_blocking(&folder);
                Self::Folder { folder: outside.unwrap_or_else(|| real_path(&folder)), name }
            }
            other => other,
        }
    }

    /// As `/status` names it.
    pub(in crate::backup) fn describe(&self) -> String {
        match self {
            Self::Folder { folder, name } => format!("dir:{}, file:{name}", folder.display()),
            Self::Bucket { url, .. } => url.clone(),
            Self::Command { name } if name.is_empty() => "a command".to_owned(),
            Self::Command { name } => format!("a command, as {name}"),
        }
    }

    /// Equal on all nodes that have this destination.
    pub(in crate::backup) fn id(&self) -> String {
        let host = if let Self::Bucket { host, .. } = self { host.as_str() } else { "" };
        short_hash(&json!([self.describe(), host]).to_string())
    }
}

/// The URL with which a client can read a target. It holds no secret, so a command has none.
pub(super) fn reader_url(address: &BackendConfig) -> Option<String> {
    let whole = match TargetDestination::of(address) {
        TargetDestination::Folder { folder, name } => {
            format!("file://{}/{name}", std::path::absolute(folder).ok()?.to_str()?)
        }
        TargetDestination::Bucket { url, .. } => url,
        TargetDestination::Command { .. } => return None,
    };
    let (folder, name) = whole.rsplit_once('/')?;
    target_url::of_place(folder, name, |field| match address.sub.peek(field) {
        Some(Value::String(text)) => Some(text).filter(|text| !text.is_empty()),
        Some(other) => Some(other.to_string()),
        // A URL has another default than a file.
        None => (field == "force_path_style" && address.kind == "s3").then(|| "false".to_owned()),
    })
}

fn host_of(endpoint: &str) -> &str {
    let host = endpoint.split_once("://").map_or(endpoint, |(_, rest)| rest);
    let host = host.rsplit('@').next().unwrap_or(host).trim_end_matches('/');
    let host = host.trim_end_matches(":443").trim_end_matches(":80");
    if DEFAULT_DOMAINS.iter().any(|domain| host.ends_with(domain)) { "" } else { host }
}

pub(super) fn short_hash(text: &str) -> String {
    hex::encode(&Sha256::digest(text)[..HASH_BYTES])
}

/// Resolves the part of a path that exists.
pub(in crate::backup) fn real_path(path: &Path) -> PathBuf {
    let resolve =
        |start: &Path| Some(fs::canonicalize(start).ok()?.join(path.strip_prefix(start).ok()?));
    let real = path.ancestors().find_map(resolve);
    // If all of it exists, the join has added a slash.
    real.as_deref().unwrap_or(path).components().collect()
}
