//! Extracts statement errors from the leader's response to a queued batch.
//!
//! The response may contain many rows, so it is parsed as a stream and only the errors are kept.

use std::fmt;
use std::io::{BufReader, Read};

use serde::de::{Deserialize, Deserializer, IgnoredAny, MapAccess, Visitor};

use super::deliver::{Failure, failures};

/// Reads a whole `/db/execute` response. Fails if it is truncated or malformed.
pub(super) fn read(answer: impl Read) -> serde_json::Result<Vec<Failure>> {
    let answer: Said = serde_json::from_reader(BufReader::new(answer))?;
    Ok(failures(answer.results.into_iter().map(|result| result.error)))
}

/// A response, or one result in it.
#[derive(Default)]
struct Said {
    error: Option<String>,
    results: Vec<Self>,
}

impl<'de> Deserialize<'de> for Said {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(SaidVisitor)
    }
}

struct SaidVisitor;

impl<'de> Visitor<'de> for SaidVisitor {
    type Value = Said;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("results")
    }

    fn visit_map<M: MapAccess<'de>>(self, mut map: M) -> Result<Said, M::Error> {
        let mut said = Said::default();
        while let Some(key) = map.next_key::<String>()? {
            match key.as_str() {
                "error" => said.error = Some(map.next_value()?),
                "results" => said.results = map.next_value()?,
                _ => drop(map.next_value::<IgnoredAny>()?),
            }
        }
        Ok(said)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_found_amid_results() {
        let answer = r#"{"results":[{"rows_affected":1},{"columns":["error"],"values":[["x"]]},
            {"error":"no such table: \"a\""},{},{"error":"full"}],"time":0.5}"#;
        let found = read(answer.as_bytes()).unwrap();
        let found: Vec<_> = found.iter().map(|found| (found.statement, &*found.why)).collect();
        assert_eq!(found, [(2, "no such table: \"a\""), (4, "full")]);
        for cut in ["", "{\"results\":[{}", "502 bad gateway"] {
            assert!(read(cut.as_bytes()).is_err(), "{cut:?}");
        }
    }
}
