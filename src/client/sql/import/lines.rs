//! The lines of a file that `--skip-lines` names.

use std::ops::RangeInclusive;
use std::str::FromStr;

/// Line numbers, written as in `1-3,5`. The first line is 1.
#[derive(Clone, Debug, Default)]
pub(super) struct Lines(Vec<RangeInclusive<u64>>);

/// The text is no list of lines.
#[derive(Debug, thiserror::Error)]
#[error("not a list of lines such as 1-3,5; the first line is 1")]
pub(super) struct NoLines;

impl Lines {
    pub(super) fn has(&self, line: u64) -> bool {
        self.0.iter().any(|range| range.contains(&line))
    }

    /// Returns the option that leaves out `more` as well.
    pub(super) fn option_with(&self, more: RangeInclusive<u64>) -> String {
        let written = |range: &RangeInclusive<u64>| match (range.start(), range.end()) {
            (first, last) if first >= last => first.to_string(),
            (first, last) => format!("{first}-{last}"),
        };
        let all: Vec<String> = self.0.iter().chain([&more]).map(written).collect();
        format!("--skip-lines {}", all.join(","))
    }
}

impl FromStr for Lines {
    type Err = NoLines;

    fn from_str(text: &str) -> Result<Lines, NoLines> {
        let range = |text: &str| {
            let (first, last) = text.split_once('-').unwrap_or((text, text));
            let range = first.trim().parse().ok()?..=last.trim().parse().ok()?;
            (*range.start() > 0 && !range.is_empty()).then_some(range)
        };
        text.split(',').map(range).collect::<Option<_>>().map(Lines).ok_or(NoLines)
    }
}
