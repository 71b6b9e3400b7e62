//! Decides whether an application's file continues the states at a target. The rows of another
//! database, such as that of the next tenant, must not get into it.

use super::ApplicationFile;
use crate::client::failure::Failure;
use crate::client::input::file_copy::FileCopy;
use crate::client::input::inspect;
use crate::client::point_in_time::temp_dir_in;
use crate::engine::compare::Comparison;
use crate::engine::files::lineage::Ancestor;
use crate::recovery::restore::format::sidecar;
use crate::recovery::restore::{Archive, RestorePurpose, newest_record};

impl ApplicationFile {
    /// Fails unless the file, of which `copy` was just taken, descends from the state after `entry`.
    /// It does if `protect` has last read this very file, if it was restored from that state or a
    /// later one, or if it has exactly the rows of the newest state.
    pub(in crate::client) fn check_descent(
        &self,
        copy: &FileCopy,
        archive: &Archive,
        entry: u64,
    ) -> Result<(), Failure> {
        let is_followed =
            newest_record(archive)?.is_some_and(|last| last.is_continued_by(&copy.record));
        let has_entry = |source: &Ancestor| {
            source
                .as_source()
                .is_some_and(|(name, range)| Some(name) == archive.cluster() && range.last >= entry)
        };
        let is_restored = sidecar::restored_from(&self.path)
            .is_some_and(|origin| origin.ancestors.iter().any(has_entry));
        if is_followed || is_restored || has_newest_rows(copy, archive)? {
            return Ok(());
        }
        Err(Failure::refused(format!(
            "nothing was changed: {} is not known to descend from these backups. It is not the file \
             that protect has last read, was not restored from {}, and differs from the newest state. \
             Check --from and --into. To use the rows anyway, put them into a new table with restore \
             --table NAME --as NEW",
            self.name,
            if entry > 0 { format!("entry {entry} or a later one") } else { "them".to_owned() }
        )))
    }
}

fn has_newest_rows(copy: &FileCopy, archive: &Archive) -> Result<bool, Failure> {
    let (mut archive, (dir, _dir)) = (
        archive.clone().with_purpose(RestorePurpose::Unverified),
        temp_dir_in(&inspect::temp_file_dir())?,
    );
    let end = archive.catch_up()?;
    let newest = archive.build(end, &dir, &mut drop)?;
    Ok(Comparison::exact([&newest, copy.pages.path()], &[]).is_ok_and(|diff| diff.is_empty()))
}
