//! Applies flags that permanently change the whole process, such as `-memory-max`. A program that
//! embeds Quorlite may start several nodes in turn, and the later nodes must use the same values.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Mutex;

use super::error::ServerError;
use crate::common::os;

/// The value of each flag that has taken effect.
static INSTALLED: Mutex<BTreeMap<&str, String>> = Mutex::new(BTreeMap::new());

/// Runs `install` unless it has already succeeded for `flag`. Fails if it did so with a different
/// value.
pub(super) fn install_once(
    flag: &'static str,
    value: &dyn Debug,
    install: impl FnOnce() -> Result<(), ServerError>,
) -> Result<(), ServerError> {
    let (mut installed, value) = (os::lock(&INSTALLED), format!("{value:?}"));
    match installed.get(flag) {
        Some(known) if *known == value => Ok(()),
        Some(_) => Err(ServerError(format!(
            "{flag} applies to the whole process: use the same value as for its first node, or \
             restart the program"
        ))),
        None => install().map(|()| drop(installed.insert(flag, value))),
    }
}
