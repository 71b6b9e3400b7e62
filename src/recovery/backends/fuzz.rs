//! Fuzz target for the responses of object stores.

use super::bucket::BucketErrorKind;
use super::{gcs, s3};

/// Parses `data` as an S3 and as a GCS response. The first byte selects the status, and the rest is
/// the body.
pub(crate) fn parse_response(data: &[u8]) {
    s3::fuzz::parse_response(data);
    let Some((status, body)) = data.split_first() else { return };
    let (status, body) = (300 + u16::from(*status), String::from_utf8_lossy(body));
    let text = gcs::failure::storage_error("asked", status, &body).text;
    assert!(!text.contains(char::is_control), "{text:?}");
    let kind = gcs::failure::token_error("asked", status, &body, None).kind;
    assert!(
        matches!(kind, BucketErrorKind::Permanent | BucketErrorKind::Transient),
        "a token says nothing of an object"
    );
}
