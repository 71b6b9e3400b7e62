//! Finds the last of many numbered files in a bucket, without listing them all.
//!
//! A *series* is a set of names that differ only in a fixed-width number at their end, such as
//! `catalogue.0000000001`. Callers need only the newest file of each series, but a bucket lists
//! only in ascending order, and an append-only bucket gains thousands of such files a day. So when
//! a page of the listing is full, an exponential search with single-name listings skips to near the
//! end of the current series, and the listing continues from there.

use super::backend::{BackendError, BackendKind, ListedFile, StorageBackend};

/// The usual page size. Such a page takes about 30 kB, and covers the archive log files of one
/// leader.
const PAGE_NAMES: usize = 100;

/// The largest page that S3 returns. It is requested once the series have turned out to be too
/// short to skip.
const PAGE_NAMES_MAX: usize = 1000;

/// The search stops this close to the end of a series, because a further request would save little.
const STRIDE_MIN: u64 = 64;

/// Like [`StorageBackend::list_after`], but may omit any file of a series except the last.
pub(crate) fn list_ends(
    backend: &dyn StorageBackend,
    prefix: &str,
    after: &str,
) -> Result<Option<Vec<ListedFile>>, BackendError> {
    if backend.kind() != BackendKind::Bucket {
        return backend.list_after(prefix, after);
    }
    let (mut files, mut after, mut wanted) = (Vec::new(), after.to_owned(), PAGE_NAMES);
    loop {
        let page = backend.list_first(prefix, &after, wanted)?.unwrap_or_default();
        let (count, last) = (page.len(), page.iter().map(|file| &file.name).max().cloned());
        files.extend(page);
        match last {
            Some(last) if count >= wanted => {
                after = skip(backend, last.clone())?;
                wanted = if after == last { PAGE_NAMES_MAX } else { PAGE_NAMES };
            }
            _ => return Ok(Some(files)),
        }
    }
}

/// Returns a name shortly before the end of the series of `name`, or else `name`.
fn skip(backend: &dyn StorageBackend, name: String) -> Result<String, BackendError> {
    let stem = name.trim_end_matches(|c: char| c.is_ascii_digit());
    let Ok(number) = name[stem.len()..].parse::<u32>() else { return Ok(name) };
    let numbered = |number: u64| format!("{stem}{number:00$}", name.len() - stem.len());
    let is_member = |file: &ListedFile| {
        file.name.len() == name.len() && file.name[stem.len()..].parse::<u32>().is_ok()
    };
    // The stride doubles until it passes the end, and is then halved.
    let (mut reached, mut stride, mut has_passed) = (u64::from(number), STRIDE_MIN, false);
    while stride >= STRIDE_MIN {
        let tried = numbered(reached + stride);
        if tried.len() == name.len()
            && backend.list_first(stem, &tried, 1)?.iter().flatten().any(is_member)
        {
            reached += stride;
        } else {
            has_passed = true;
        }
        stride = if has_passed { stride / 2 } else { stride * 2 };
    }
    Ok(numbered(reached))
}
