//! Encodes OpenTelemetry's `ExportMetricsServiceRequest` in Protocol Buffers, and decodes the
//! response.
//!
//! The field numbers are those of opentelemetry-proto 1.x, which never changes them. Metric names
//! and units match rqlite's, because receivers derive the names of their series from both.

use std::ops::Range;
use std::time::Duration;

use crate::common::stats::Sample;

/// This and the next two constants are the wire types of Protocol Buffers.
const VARINT: u8 = 0;
const FIXED_64: u8 = 1;
const DELIMITED: u8 = 2;

/// `AGGREGATION_TEMPORALITY_CUMULATIVE`: a value is the total since the start time.
const CUMULATIVE: u8 = 2;

/// Builds a request. `time` ranges from the start of counting until now, both measured since 1970.
pub(super) fn request(node_id: &str, time: Range<Duration>, samples: &[Sample]) -> Vec<u8> {
    let attributes = [
        ("service.name", "rqlite"),
        ("service.version", env!("CARGO_PKG_VERSION")),
        ("service.instance.id", node_id),
    ];
    let resource =
        attributes.map(|(key, text)| field(1, [field(1, key), field(2, field(1, text))].concat()));
    let mut scope_metrics = field(1, field(1, "quorlite"));
    scope_metrics.extend(samples.iter().flat_map(|sample| field(2, metric(sample, &time))));
    field(1, [field(1, resource.concat()), field(2, scope_metrics)].concat())
}

fn metric(sample: &Sample, time: &Range<Duration>) -> Vec<u8> {
    let name = match sample.group {
        Some(group) => format!("rqlite.{group}.{}", sample.key),
        None => format!("quorlite.{}", sample.key),
    };
    let point = [fixed(3, time.end.as_nanos()), fixed(6, sample.value.into())].concat();
    let values = if sample.is_gauge {
        field(5, field(1, point))
    } else {
        // The clock may have been set back.
        let start = fixed(2, time.start.min(time.end).as_nanos());
        let monotonic_total = vec![tag(2, VARINT), CUMULATIVE, tag(3, VARINT), 1];
        field(7, [field(1, [start, point].concat()), monotonic_total].concat())
    };
    [field(1, name), field(3, unit(sample.key)), values].concat()
}

fn unit(key: &str) -> &'static str {
    match key.rsplit_once('_') {
        Some((_, "us")) => "us",
        Some((_, "ms" | "duration")) => "ms",
        Some((_, "seconds")) => "s",
        Some((_, "bytes")) => "By",
        _ => "",
    }
}

/// The first byte of a field whose number is below 16.
const fn tag(number: u8, kind: u8) -> u8 {
    number << 3 | kind
}

/// Encodes a string or a nested message.
fn field(number: u8, content: impl AsRef<[u8]>) -> Vec<u8> {
    let content = content.as_ref();
    [&[tag(number, DELIMITED)][..], &varint(content.len()), content].concat()
}

fn fixed(number: u8, value: u128) -> Vec<u8> {
    let value = i64::try_from(value).unwrap_or(i64::MAX);
    [&[tag(number, FIXED_64)][..], &value.to_le_bytes()].concat()
}

/// Encodes a varint: seven bits per byte, least significant first.
pub(super) fn varint(mut value: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    while value >= 0x80 {
        bytes.push(value.to_le_bytes()[0] | 0x80);
        value >>= 7;
    }
    bytes.push(value.to_le_bytes()[0]);
    bytes
}

/// Returns how many values the collector rejected and its reason, if it rejected any.
pub(super) fn rejected(response: &[u8]) -> Option<(usize, &[u8])> {
    let (length, rest) = number(tag(1, DELIMITED), response)?;
    let (count, rest) = number(tag(1, VARINT), rest.get(..length)?)?;
    let reason = number(tag(2, DELIMITED), rest).and_then(|(length, rest)| rest.get(..length));
    (count > 0).then_some((count, reason.unwrap_or_default()))
}

/// Reads `tag` and a varint of up to 28 bits. Returns its value and the bytes after it.
fn number(tag: u8, bytes: &[u8]) -> Option<(usize, &[u8])> {
    let bytes = bytes.strip_prefix(&[tag])?;
    let (digits, rest) = bytes.split_at(bytes.iter().take(4).position(|byte| *byte < 0x80)? + 1);
    Some((digits.iter().rfold(0, |value, byte| value << 7 | usize::from(byte & 0x7f)), rest))
}
