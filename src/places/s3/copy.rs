//! Copies an object inside its bucket. The bytes do not pass through the node.

use rusty_s3::Method;

use super::client::{Call, Client};
use super::parts::PARTS_MAX;
use super::upload::{Object, TOKEN_HEADER, Upload};
use super::xml::Element;
use crate::places::Seen;
use crate::places::bucket::{Answer, Failure, JOIN_MAX, Kind};

pub(super) const SOURCE_HEADER: &str = "x-amz-copy-source";

/// The most bytes that one request copies. Amazon allows 5 GB, but a request is silent meanwhile.
pub(super) const COPY_BYTES_MAX: u64 = 1 << 30;

impl Client {
    /// Copies the object `from` to `to`, in parts if it has more than `bytes_max`.
    pub(super) fn copy(&self, from: &str, to: &str, bytes_max: u64) -> Result<(), Failure> {
        let asked = &self.settings.keys.asked("keep a copy of", from);
        let source = &self.settings.copy_source(from);
        let call = Call { patience: JOIN_MAX, ..Call::new(asked, Method::Put, Some(to)) };
        let original = self.head(from)?;
        let Some(bytes) = original.length().filter(|&bytes| bytes > bytes_max) else {
            let call = Call { headers: &[(SOURCE_HEADER, source)], ..call };
            return self.copy_piece(&call).map(drop);
        };
        let object = Object { key: to, headers: &notes(&original), seen: &Seen::Unknown };
        let step = bytes_max.max(bytes.div_ceil(PARTS_MAX));
        Upload::new(self, object, asked).in_parts(|id| {
            let tags = (0..bytes.div_ceil(step)).map(|at| {
                let range = format!("bytes={}-{}", at * step, bytes.min((at + 1) * step) - 1);
                let number = (at + 1).to_string();
                let query = &[("partNumber", number.as_str()), ("uploadId", id)];
                let headers = &[(SOURCE_HEADER, &**source), ("x-amz-copy-source-range", &range)];
                let done = self.copy_piece(&Call { query, headers, ..call.clone() })?;
                let tag = done.value("ETag").map(str::to_owned);
                tag.ok_or_else(|| Failure::of_ours(format!("{asked}: no ETag for part {number}")))
            });
            let tags = tags.collect::<Result<_, _>>()?;
            // The parts must be of one object, and not every service takes a condition for them.
            if self.head(from)?.header("etag") != original.header("etag") {
                let text = format!("{asked}: another writer has changed it meanwhile");
                return Err(Failure { kind: Kind::Changed, ..Failure::of_ours(text) });
            }
            Ok(tags)
        })
    }

    fn copy_piece(&self, call: &Call<'_>) -> Result<Element, Failure> {
        self.wire.retry(|| self.ask_once(call))
    }
}

/// The type and metadata of an object. A copy in parts does not inherit them.
fn notes(object: &Answer) -> Vec<(&str, &str)> {
    let names = object.headers.keys().map(ureq::http::HeaderName::as_str);
    let is_note = |name: &&str| *name == "content-type" || name.starts_with("x-amz-meta-");
    let names = names.filter(is_note).filter(|name| *name != TOKEN_HEADER);
    names.filter_map(|name| Some((name, object.header(name)?))).collect()
}
