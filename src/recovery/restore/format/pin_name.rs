//! The name of a pinned backup.

use serde::{Deserialize, Serialize};

/// Limit on the name of a pin. Together with the target's own name, it must fit into a file name of
/// 255 bytes.
const NAME_BYTES_MAX: usize = 64;

/// The name of a pin. It is safe in a file name, a URL and a shell command.
#[derive(
    Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, derive_more::Display,
)]
#[serde(try_from = "String")]
pub(crate) struct PinName(pub(in crate::recovery::restore) String);

impl PinName {
    /// Validates a name. Upper case is rejected, because FAT would treat `A` and `a` as the same
    /// file.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let is_plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
        let is_valid = text.len() <= NAME_BYTES_MAX
            && text.bytes().next().is_some_and(is_plain)
            && text.bytes().all(|byte| is_plain(byte) || matches!(byte, b'-' | b'.'));
        if is_valid {
            return Ok(Self(text.to_owned()));
        }
        Err(format!(
            "the name of a pin begins with a lower-case letter or a digit, and has up to \
             {NAME_BYTES_MAX} of those, hyphens or dots, such as before-upgrade"
        ))
    }
}

impl TryFrom<String> for PinName {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        Self::parse(&text)
    }
}
