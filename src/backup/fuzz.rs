//! Fuzz targets for configurations and catalogues.

use super::catalogue::Catalogue;
use super::config::{self, Due};
use super::restore::config as restore;
use super::target::Context;
use crate::stop::Stop;

pub(crate) fn configuration(data: &[u8]) {
    let Ok(text) = std::str::from_utf8(data) else { return };
    let lookup = |name: &str| (name == "HOME").then(|| "a\"b$HOME".to_owned());
    let context = Context { folder: "/data".into(), stop: Stop::default() };
    if let Ok((plan, target)) = config::parse(text, &lookup, &context) {
        assert!(plan.keep.is_none() || plan.timestamp && target.place.can_remove(), "keep removes");
        assert!(!target.name().contains('/'), "a copy's name is plain: {:?}", target.name());
        match plan.due {
            Due::Every(interval) => assert!(!interval.is_zero(), "backups without a pause"),
            Due::At(schedule) => {
                let next = schedule.next(0).expect("a schedule names a day");
                assert!(next > 0, "the next time is later");
            }
        }
    }
    restore::parse(text, &lookup, &context.stop).map(drop).ok();
}

pub(crate) fn catalogue(data: &[u8]) {
    let Ok(catalogue) = Catalogue::parse(data) else { return };
    let newest = catalogue.newest().map_or(0, |entry| entry.sequence);
    assert!(newest <= catalogue.sequence, "a number is given once");
    let again = Catalogue::parse(&catalogue.to_bytes());
    assert_eq!(again, Ok(catalogue), "as it is written");
}
