//! Downloads, decompresses and checks a copy. The file gets its final name only when complete.

use std::path::Path;

use super::error::RestoreError;
use super::source::Candidates;
use crate::archive::download::{Fault, Unfit, download};
use crate::db::load;
use crate::places::Reader;
use crate::stop::Stop;
use crate::storage::durable;

/// Fetches the newest good copy into `path`, in bounded memory. On failure `path` is not created.
pub(in crate::backup) fn fetch(
    source: &mut Candidates,
    path: &Path,
    stop: &Stop,
) -> Result<u64, RestoreError> {
    let staged = durable::temporary_path(path);
    let mut first = None;
    while let Some(stream) = source.open()? {
        let place = source.describe();
        let unfit = match stage(stream, &staged, source.sha256(), stop) {
            Ok(bytes) => {
                log::info!("the copy at {place} passed its checks");
                durable::rename(&staged, path)?;
                return Ok(bytes);
            }
            Err(unfit) => unfit,
        };
        let fault = unfit.fault;
        let why = RestoreError::Unfit { place, unfit };
        let is_ours = fault == Fault::Node || stop.is_set();
        if is_ours || !source.pass_over(fault == Fault::Reading) {
            return Err(first.unwrap_or(why));
        }
        log::error!("{why}; an older one is tried");
        first.get_or_insert(why);
    }
    Err(first.unwrap_or_else(|| RestoreError::NoCopy(source.describe())))
}

fn stage(stream: Reader, path: &Path, sha256: Option<String>, stop: &Stop) -> Result<u64, Unfit> {
    let bytes = download(stream, path, sha256, stop)?;
    let stop = stop.clone();
    for warning in load::check(path, move || !stop.is_set())? {
        log::warn!("the database to restore is intact, but: {warning}");
    }
    Ok(bytes)
}
