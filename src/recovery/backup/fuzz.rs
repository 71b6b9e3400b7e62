//! Fuzz targets for the parsers of backup configurations and of catalogues (the lists of backups at
//! a target).

use std::path::Path;

use super::settings::config::{self, BackupFrequency};
use crate::common::util::target_url::TargetUrl;
use crate::recovery::restore::format::catalogue::Catalogue;

pub(in crate::recovery) fn lookup(name: &str) -> Option<String> {
    (name == "HOME").then(|| "a\"b$HOME".to_owned())
}

/// Returns the text, unless it is unsafe to parse.
pub(in crate::recovery) fn configuration(data: &[u8]) -> Option<&str> {
    let text = std::str::from_utf8(data).ok()?;
    if let Ok(url) = TargetUrl::parse(text) {
        let printed = url.to_text();
        let again = TargetUrl::parse(&printed).expect("a printed URL is valid");
        assert_eq!(again.to_json(), url.to_json(), "it is the same target");
    }
    // A recipient may be the path of any file, including an endless one such as `/dev/zero`.
    let is_endless = text.contains("dev") || text.contains("proc") || text.contains(['\\', '%']);
    let has = |word| text.to_ascii_lowercase().contains(word);
    if is_endless && ["encrypt", "recipient", "ca_cert", "credentials"].into_iter().any(has) {
        return None;
    }
    for (plan, target) in config::parse(text, &lookup, Path::new("/data")).unwrap_or_default() {
        let is_removed = target.backend.can_remove() || plan.is_append_only;
        assert!(plan.keep.is_none() || plan.timestamp && is_removed, "keep removes");
        assert!(!target.name().contains('/'), "a copy's name is plain: {:?}", target.name());
        match plan.frequency {
            BackupFrequency::Every(interval) => {
                assert!(!interval.is_zero(), "backups without a pause");
            }
            BackupFrequency::ByLog => assert!(plan.log.is_some(), "backups follow a log"),
            BackupFrequency::At(schedule) => {
                let next = schedule.next(0).expect("a schedule names a day");
                assert!(next > 0, "the next time is later");
            }
        }
    }
    Some(text)
}

pub(crate) fn catalogue(data: &[u8]) {
    let Ok(catalogue) = Catalogue::parse(data) else { return };
    let newest = catalogue.newest().map_or(0, |entry| entry.sequence);
    assert!(newest <= catalogue.sequence, "a number is given once");
    let again = Catalogue::parse(&catalogue.to_bytes());
    assert_eq!(again, Ok(catalogue), "as it is written");
}
