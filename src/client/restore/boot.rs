//! The `boot` command, which replaces the database of a single-node cluster with a SQLite file. It
//! checks and confirms the file as `restore` does, and uploads it to `/boot`.

use std::path::PathBuf;
use std::time::Instant;

use serde_json::Value;

use super::upload::{self, SentUpload};
use super::{FinishedUpload, UploadOptions};
use crate::client::failure::Failure;
use crate::client::local::OnBrokenIndex;
use crate::client::session::Session;
use crate::engine::db::upload::Kind;

/// Help text below the options of `boot`.
const BOOT_HELP: &str = "\
This is for a node that is alone, where it is the fastest way to load a large file; restore does the
same on a cluster. The file is checked first as by restore, and on a terminal boot asks before it
goes on.

Example: quorlite boot app.db";

/// Replaces the database of a single node with a file.
#[derive(Debug, clap::Args)]
#[command(after_help = BOOT_HELP)]
pub(in crate::client) struct BootCommand {
    /// The SQLite file, plain or gzip
    #[arg(value_name = "FILE")]
    file: PathBuf,
    #[command(flatten)]
    common: UploadOptions,
}

impl BootCommand {
    pub(in crate::client) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        let source = self.common.open(&self.file, session)?;
        let verified = self.common.verify(&source, OnBrokenIndex::Refuse, session)?;
        if verified.as_ref().is_some_and(|verified| verified.kind != Kind::Database) {
            let text = format!("{}: a node boots from SQLite files only; use restore", source.name);
            return Err(Failure::bad_file(text));
        }
        let kind = self.common.confirm(&source, verified, session)?;
        let started = Instant::now();
        let SentUpload { response, bytes, .. } = upload::send(session, "boot", &source)?;
        let body = response.bytes()?;
        if !body.is_empty() && serde_json::from_slice::<Value>(&body).is_err() {
            return Err(Failure::not_of_this_api());
        }
        let done =
            FinishedUpload { verb: "booted from", bytes, written: Value::Null, kind, started };
        self.common.report(&source, &done, session)
    }
}
