//! Sets the memory budget before the node opens its database.

use super::ServerError;
use super::parts::Parts;
use crate::backup::Configured;
use crate::config::Config;
use crate::config::extras::Extras;
use crate::memory::{self, Needs, Shares};
use crate::{db, http, os};

const MIB: u64 = 1 << 20;

/// The pages in the largest cache, which is that of the write connection.
const CACHE_PAGES: usize = 1024;

/// Fewer pages would not hold the upper levels of a few tables.
const CACHE_PAGES_MIN: usize = 32;

/// The outbox's recent events, and a batch both as events and as a message.
const CDC_BYTES: u64 = 2 * MIB;

/// The archive adds entries by rewriting its last file. It then holds that file three times: the
/// old content, the new content and the compressed result. The compressor needs memory too.
const ARCHIVE_BYTES: u64 = 4 * MIB;

/// Installs the budget. Fails if the node cannot keep the one that was asked for.
pub(super) fn install(config: &Config, extras: &Extras, parts: &Parts) -> Result<(), ServerError> {
    let (machine, needs) = (os::Machine::read(), needs(config, extras, parts));
    let shares = Shares::of(&machine, needs);
    if let Some(asked) = extras.memory_bytes_max.filter(|asked| *asked < shares.bytes_min) {
        let least = shares.bytes_min / MIB;
        let reason = if needs.standing_bytes + needs.block_bytes > 0 {
            "; it needs less without passwords in argon2id (use bcrypt), a bucket, an archive or CDC"
        } else {
            ""
        };
        return Err(ServerError(format!(
            "-memory-max is {asked} bytes, and this node needs at least {least}M{reason}"
        )));
    }
    log::info!("the memory budget is {} MiB (-memory-max)", shares.bytes / MIB);
    let bytes_max = Shares::bytes_max(&machine);
    if shares.bytes > bytes_max {
        log::warn!(
            "this process may have only {} MiB, so it can be killed before it reaches its budget",
            bytes_max / MIB
        );
    }
    if extras.names_connections && shares.is_small() {
        let (asked, kept) = (config.limits.connections_max, shares.connections);
        if asked > kept {
            log::warn!(
                "the memory budget covers {kept} connections, not the {asked} of -http-max-conns: \
                 leave that flag out, or raise -memory-max"
            );
        }
    }
    os::share_memory_of(shares.bytes.saturating_add(shares.bytes / 3), &machine);
    http::limit_threads(shares.stacks);
    memory::install(shares);
    db::heap::keep_temporary_files_in(&config.folder);
    if shares.is_small() {
        let pages = memory::scaled(CACHE_PAGES).max(CACHE_PAGES_MIN);
        db::heap::limit_caches(i32::try_from(pages).unwrap_or(i32::MAX));
    }
    if db::heap::draw_from_budget().is_none() {
        log::warn!("SQLite was in use before the node started, so its heap has no limit");
    }
    Ok(())
}

fn needs(config: &Config, extras: &Extras, parts: &Parts) -> Needs {
    let backups = parts.backups.as_ref();
    let archive = backups.map_or(0, |backups| backups.archives() as u64 * ARCHIVE_BYTES);
    let hash = parts.users.as_ref().map_or(0, |users| users.hash_bytes());
    Needs {
        bytes: extras.memory_bytes_max,
        is_encrypted: config.http_tls.identity.is_some(),
        standing_bytes: archive + parts.cdc.as_ref().map_or(0, |_| CDC_BYTES),
        block_bytes: hash.max(backups.map_or(0, Configured::part_bytes)),
    }
}
