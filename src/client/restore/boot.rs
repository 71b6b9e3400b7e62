//! The `boot` command, which replaces the database of a single-node cluster with a SQLite file. It
//! checks and confirms the file as `restore` does, and uploads it to `/boot`.

use std::path::PathBuf;
use std::time::Instant;

use serde_json::Value;

use super::upload::{self, SentUpload};
use super::{FinishedUpload, UploadOptions};
use crate::client::failure::Failure;
use crate::client::input::CheckedInput;
use crate::client::input::local::OnBrokenIndex;
use crate::client::session::Session;
use crate::engine::check::upload::Kind;

/// Help text below the options of `boot`.
const BOOT_HELP: &str = "\
This is the fastest way to load a large file into a single node. On a cluster, use restore. Like
restore, boot checks the file first, and asks for confirmation on a terminal.

Example: quorlite boot app.db";

/// Replaces the database of a single node with a file.
#[derive(Debug, clap::Args)]
#[command(after_help = BOOT_HELP)]
pub(in crate::client) struct BootCommand {
    /// The SQLite file, optionally compressed with gzip
    #[arg(value_name = "FILE")]
    file: PathBuf,
    #[command(flatten)]
    common: UploadOptions,
}

impl BootCommand {
    pub(in crate::client) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        let source = CheckedInput::from_argument(&self.file, session)?;
        let verified = self.common.verify(&source, OnBrokenIndex::Refuse, session)?;
        if verified.as_ref().is_some_and(|verified| verified.kind != Kind::Database) {
            let text = format!("{}: a node boots from SQLite files only; use restore", source.name);
            return Err(Failure::bad_file(text));
        }
        let kind = self.common.confirm(&source, verified, session)?;
        let started = Instant::now();
        let SentUpload { response, bytes } = upload::send(session, "boot", &source)?;
        let body = response.bytes()?;
        if !body.is_empty() && serde_json::from_slice::<Value>(&body).is_err() {
            return Err(Failure::not_of_this_api());
        }
        let done =
            FinishedUpload { verb: "booted from", bytes, written: Value::Null, kind, started };
        self.common.report(&source, &done, session)
    }
}
