//! The file `NAME.log/alive`: a time, and the word `deleted` if `protect` has then found that its
//! file was deleted. Any other sign of life replaces that word.

use super::catalogue::rfc3339;

/// The length of a sign without that word.
pub(crate) const PLAIN_BYTES_MAX: u64 = "2027-01-01T00:00:00.123Z\n".len() as u64;

const DELETED: &str = " deleted";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LastSign {
    /// By its writer's clock, in milliseconds since 1970.
    pub(crate) time: i64,
    pub(crate) is_deletion: bool,
}

impl LastSign {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let time = text.trim().trim_suffix(DELETED).parse::<jiff::Timestamp>().ok()?;
        Some(Self { time: time.as_millisecond(), is_deletion: text.trim().ends_with(DELETED) })
    }

    pub(crate) fn text(self) -> String {
        format!("{}{}\n", rfc3339(self.time), if self.is_deletion { DELETED } else { "" })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sign_keeps_its_milliseconds() {
        for sign in
            [false, true].map(|is_deletion| LastSign { time: 1_795_266_245_999, is_deletion })
        {
            assert_eq!(LastSign::parse(&sign.text()), Some(sign));
        }
    }
}
