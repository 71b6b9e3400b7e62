//! Fuzz target for S3 responses.

use ureq::http::HeaderMap;

use super::client::response_error;
use super::xml::XmlElement;

/// Parses `data` as an S3 response. The first byte selects the status, and the rest is the body.
pub(crate) fn parse_response(data: &[u8]) {
    let Some((status, body)) = data.split_first() else { return };
    let text = String::from_utf8_lossy(body);
    if let Some(root) = XmlElement::parse(&text) {
        for upload in root.all("Upload") {
            upload.value("Key");
        }
        let longest = root.value("UploadId").map_or(0, str::len);
        assert!(longest <= text.len(), "an answer holds what is read of it");
    }
    let failure = response_error("asked", 300 + u16::from(*status), &HeaderMap::new(), &text);
    assert!(failure.text.starts_with("asked: "), "{}", failure.text);
}
