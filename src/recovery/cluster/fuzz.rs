//! The fuzz target for the files of `-auto-backup` and `-auto-restore`, which share their format.

use super::auto_restore::config;
use crate::common::util::stop::Stop;
use crate::recovery::backup::fuzz;

pub(crate) fn configuration(data: &[u8]) {
    if let Some(text) = fuzz::configuration(data) {
        config::parse(text, &fuzz::lookup, &Stop::default()).map(drop).ok();
    }
}
