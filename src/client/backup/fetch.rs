//! Sends the HTTP request for a backup, and writes the response to the backup's temporary file.
//!
//! `BackupRequest` holds the context of one `backup` or `dump` command; sibling modules add the
//! other steps to it. A broken transfer is retried once, after waiting for a leader if necessary. A
//! failed delta (a transfer of only the changed pages) falls back to a full download, which does
//! not count as a retry. Free disk space is checked before and during the download.

use std::fmt::Display;
use std::io::{Seek as _, Write as _};
use std::thread;
use std::time::Duration;

use indicatif::DecimalBytes;
use jiff::Timestamp;
use serde_json::{Value, json};

use super::delta::DeltaBase;
use super::destination::{FileDestination, PartFile};
use super::download::{self, ChunkSink, DownloadError, Downloaded};
use super::encryptor::BackupEncryptor;
use super::headers::{BackupHeaders, now};
use super::options::SharedBackupOptions;
use super::source::{BackupSpec, no_such_table};
use crate::client::connection::{
    CallBody, Client, ClientCall, ServerResponse, SideEffect, TimeoutPolicy,
};
use crate::client::failure::{Failure, Status};
use crate::client::input::decrypt;
use crate::client::input::sidecar::Sidecar;
use crate::client::temporary::private_dir;
use crate::client::terminal::Terminal;
use crate::common::disk::pacing::WriteBehind;
use crate::common::encrypt::Recipients;
use crate::common::os;
use crate::engine::files::lineage::{self, Lineage};
use crate::engine::files::verdict::DataVersion;
use crate::recovery::restore::SourceSettings;

/// A broken transfer is retried once, because the leader may have changed. More immediate retries
/// are unlikely to help.
pub(super) const ATTEMPTS: u32 = 2;

/// Pause before the retry. While there is no leader, the request is sent up to `PAUSES` times.
const PAUSE: Duration = Duration::from_secs(1);
const PAUSES: u32 = 15;

/// Response timeouts. A node responds immediately unless it must vacuum first, which takes a minute
/// for a few gigabytes on a small machine.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
const VACUUM_TIMEOUT: Duration = Duration::from_secs(3600);

/// The Raft index of the backup. Only quorlited sends it.
const INDEX_HEADER: &str = "x-quorlite-raft-index";

/// Bytes written between two checks of free disk space.
const SPACE_CHECK_BYTES: u64 = 16 << 20;

/// A backup request and the client that sends it.
pub(super) struct BackupRequest<'a> {
    pub(super) client: &'a mut Client,
    pub(super) terminal: Terminal,
    pub(super) options: &'a SharedBackupOptions,
    pub(super) spec: &'a BackupSpec,
    /// The public keys to encrypt to. `None` for an unencrypted backup.
    pub(super) recipients: Option<&'a Recipients>,
    /// The old backup on which a delta is to be based. `None` requests the whole database.
    pub(super) base: Option<DeltaBase>,
}

impl BackupRequest<'_> {
    /// Checks that the requested tables exist. rqlite silently omits missing tables, and a streamed
    /// dump is not verified afterwards. Skipped if the server refuses the query.
    pub(super) fn check_tables(&mut self) -> Result<(), Failure> {
        // This read level sees the same data as the backup.
        let target =
            if self.options.needs_no_leader() { "db/query?level=none" } else { "db/query" };
        for name in &self.spec.tables {
            let sql = "SELECT 1 FROM sqlite_schema WHERE type = 'table' AND name = ?";
            let body = json!([[sql, name]]).to_string();
            let response = self.client.post(target, body.as_bytes(), SideEffect::None)?;
            if response.status != 200 {
                return Ok(());
            }
            let response: Value = serde_json::from_slice(&response.bytes()?).unwrap_or_default();
            let result = &response["results"][0];
            if result["columns"].is_array() && !result["values"].is_array() {
                return Err(no_such_table(name));
            }
        }
        Ok(())
    }

    /// Sends the request once. If the ETag of an existing backup is given and the data has not
    /// changed since, the response has status 304.
    pub(super) fn send(&mut self, known_etag: Option<&str>) -> Result<ServerResponse, Failure> {
        let headers: Vec<_> =
            known_etag.map(|tag| ("If-None-Match", tag.to_owned())).into_iter().collect();
        let timeout = if self.spec.vacuum { VACUUM_TIMEOUT } else { RESPONSE_TIMEOUT };
        let mut target = self.spec.request(self.options.from.as_ref(), self.options.max_age);
        if self.options.incomplete {
            target += if target.contains('?') { "&incomplete" } else { "?incomplete" };
        }
        let call = ClientCall::get(&target)
            .with_headers(&headers)
            .with_timeout(TimeoutPolicy::Transfer(timeout));
        let response = match &self.base {
            None => self.client.send(call),
            Some(base) => self.client.send(ClientCall {
                method: "POST",
                target: &target.replacen("db/backup", "db/delta", 1),
                body: CallBody::Stream(&mut || base.checksums()),
                ..call
            }),
        };
        if let Some(reason) = self.base.as_ref().and_then(|base| base.fallback_reason(&response)) {
            self.abandon_delta(reason);
            return self.send(known_etag);
        }
        let response = response?.successful()?;
        let is_bounded = self.options.max_age.is_some();
        match response.status {
            200 | 304 if is_bounded && response.header(INDEX_HEADER).is_none() => {
                let text = "the server does not support --max-age: it is not quorlited";
                Err(Failure::refused(text))
            }
            200 => Ok(response),
            304 if known_etag.is_some() => Ok(response),
            other => Err(Failure::bad_file(format!("the server answered {other} and no backup"))),
        }
    }

    /// Prints why no delta can be used, and makes the next request fetch the whole database.
    pub(super) fn abandon_delta(&mut self, reason: impl Display) {
        self.base = None;
        self.terminal.remark(format_args!("{reason}, so the whole database is copied"));
    }

    /// Repeats the request, allowing time for a leader election.
    fn send_again(&mut self, known_etag: Option<&str>) -> Result<ServerResponse, Failure> {
        for _ in 1..PAUSES {
            thread::sleep(PAUSE);
            match self.send(known_etag) {
                Err(failure) if failure.status == Status::NotReady => {}
                other => return other,
            }
        }
        self.send(known_etag)
    }

    /// Downloads the backup into `part`. Returns `None` if the `known` backup is still current.
    pub(super) fn download(
        &mut self,
        part: &mut PartFile,
        destination: &FileDestination,
        known: Option<&Sidecar>,
    ) -> Result<Option<(BackupHeaders, Downloaded)>, Failure> {
        let (mut attempt, mut known_etag) = (1, known.and_then(Sidecar::etag));
        loop {
            let taken_at = now();
            let mut response =
                if attempt == 1 { self.send(known_etag)? } else { self.send_again(known_etag)? };
            let headers = self.parse_headers(&response, taken_at);
            if response.status == 304 {
                if known.is_some_and(|known| known.facts.settings == headers.settings) {
                    return Ok(None);
                }
                // The data is the same, but a restore must know that it now needs a login.
                known_etag = None;
                continue;
            }
            part.check_target(&destination.target(taken_at), self.spec)?;
            let length = response.length().filter(|_| !self.spec.zstd).unwrap_or(0);
            let copy = |write: ChunkSink<'_>| match &self.base {
                Some(base) => {
                    let check_space = |bytes| self.check_disk_space(destination, bytes);
                    base.patch(&mut response, self.spec, self.terminal, check_space, write)
                }
                None => download::copy(&mut response, self.spec, self.terminal, write),
            };
            match self.fill(part, length, destination, copy) {
                Ok(downloaded) => return Ok(Some((headers, downloaded))),
                Err(DownloadError::Truncated(_, reason)) if attempt < ATTEMPTS => {
                    let text =
                        format!("the server ended the backup early ({reason}); trying again");
                    self.terminal.remark(text);
                }
                Err(DownloadError::Truncated(_, reason)) => return Err(truncated(&reason)),
                Err(DownloadError::DeltaMismatch(reason)) => {
                    self.abandon_delta(reason);
                    continue;
                }
                Err(DownloadError::Failed(failure)) => return Err(failure),
            }
            attempt += 1;
        }
    }

    /// Refuses an unencrypted backup if any file of the same name or pattern is encrypted, because
    /// `--recipient` has then probably been forgotten.
    pub(super) fn check_encryption(&self, destination: &FileDestination) -> Result<(), Failure> {
        if self.recipients.is_some() {
            return Ok(());
        }
        // A directory that cannot be listed is reported by a later step.
        let names = os::fs::read_dir(destination.dir()).into_iter().flatten().flatten();
        let series = names.map(|entry| entry.file_name());
        let series = series.filter(|name| destination.pattern.matches(name));
        let encrypted = series.map(|name| destination.path_for(name));
        let Some(path) = encrypted.filter(|path| decrypt::is_encrypted(path)).max() else {
            return Ok(());
        };
        Err(Failure::usage(format!(
            "{} is encrypted, but the new backup would not be: use backup --recipient KEY, or \
             another name, or move the encrypted files away",
            path.display()
        )))
    }

    /// Empties `part` and has `copy` write into it, through an encryptor if there are recipients.
    /// `length` is 0 if it is not known.
    pub(super) fn fill<E: From<Failure>>(
        &self,
        part: &mut PartFile,
        length: u64,
        destination: &FileDestination,
        copy: impl FnOnce(ChunkSink<'_>) -> Result<Downloaded, E>,
    ) -> Result<Downloaded, E> {
        let path = part.path().to_owned();
        let failed = |error| Failure::unwritable(&path, &error);
        part.encryptor = None;
        let PartFile { file, encryptor, .. } = part;
        file.set_len(0).and_then(|()| file.rewind()).map_err(failed)?;
        let check_space = |bytes: u64| self.check_disk_space(destination, bytes);
        check_space(length)?;
        if let Some(recipients) = self.recipients {
            let plain =
                (!self.options.no_verify).then(|| private_dir::make_file(length)).transpose()?;
            let output = file.try_clone().map_err(failed)?;
            *encryptor = Some(BackupEncryptor::start(recipients, output, Some(&path), plain)?);
        }
        let (mut unchecked, mut write_behind) = (0, WriteBehind::measuring());
        let mut write = |chunk: &[u8]| {
            unchecked += chunk.len() as u64;
            if unchecked > SPACE_CHECK_BYTES {
                check_space(0)?;
                unchecked = 0;
            }
            write_behind.catch_up(file).map_err(failed)?;
            match encryptor {
                Some(encryptor) => encryptor.write(chunk),
                None => file.write_all(chunk).map_err(failed),
            }
        };
        let downloaded = download::pack(self.spec, &mut write, copy)?;
        encryptor.as_mut().map_or(Ok(()), BackupEncryptor::end)?;
        Ok(downloaded)
    }

    /// Checks that `bytes` fit on the disk and leave `--min-free` free.
    pub(super) fn check_disk_space(
        &self,
        destination: &FileDestination,
        bytes: u64,
    ) -> Result<(), Failure> {
        let dir = destination.dir();
        let what =
            || format!("cannot tell the free space of the disk of {}", destination.display_path());
        let free = os::free_bytes(dir).map_err(|error| Failure::local(what(), &error))?;
        if free >= bytes.saturating_add(self.free_min()) {
            return Ok(());
        }
        Err(Failure::local_file(no_space_message(
            destination.display_path(),
            free,
            bytes,
            self.free_min(),
        )))
    }

    /// Bytes that must stay free on the disk.
    pub(super) fn free_min(&self) -> u64 {
        self.options.min_free.unwrap_or(0)
    }

    fn parse_headers(&self, response: &ServerResponse, taken_at: Timestamp) -> BackupHeaders {
        let number = |name: &str| response.header(name).and_then(|text| text.parse().ok());
        let node = response.header("x-rqlite-served-by").unwrap_or(self.client.node());
        let lineage = Lineage::parse(response.header(lineage::HEADER).unwrap_or_default());
        BackupHeaders {
            index: number(INDEX_HEADER),
            term: number("x-quorlite-raft-term"),
            etag: response.header("etag").map(str::to_owned),
            version: DataVersion::from_etag(response.header("etag").unwrap_or_default(), &lineage),
            node: Some(node.to_owned()),
            taken_at,
            settings: SourceSettings::from_header(response.header(SourceSettings::HEADER)),
            source_file: None,
        }
    }
}

pub(super) fn truncated(reason: &str) -> Failure {
    Failure::unreachable(format!("the server ended the backup early: {reason}"))
}

/// Describes a lack of space. `bytes` is 0 if the size of the rest of the backup is unknown.
/// `reserve` is the number of bytes that must stay free.
fn no_space_message(destination: impl Display, free: u64, bytes: u64, reserve: u64) -> String {
    let mut facts = vec![format!("{} free", DecimalBytes(free))];
    facts.extend((bytes > 0).then(|| format!("{} needed", DecimalBytes(bytes))));
    facts.extend((reserve > 0).then(|| format!("{} must stay free", DecimalBytes(reserve))));
    let purpose = if reserve == 0 { " for the backup" } else { "" };
    let remedy = "Free some space there, or choose a file on another disk";
    format!(
        "the disk of {destination} has too little free space{purpose}: {}. {remedy}",
        facts.join(", ")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_size_is_not_shown() {
        assert_eq!(
            no_space_message("f", 1, 0, 3),
            "the disk of f has too little free space: 1 B free, 3 B must stay free. Free some \
             space there, or choose a file on another disk"
        );
        assert!(
            no_space_message("f", 1, 2, 0)
                .contains("too little free space for the backup: 1 B free, 2 B needed. ")
        );
    }
}
