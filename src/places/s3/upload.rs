//! Uploads a copy with a single PUT or as a multipart upload.
//!
//! The object appears only when the last request succeeds. Parts of interrupted uploads are removed
//! before the next multipart upload, if the credentials allow it.

use std::io::Read;
use std::time::Instant;

use quick_xml::escape::escape;
use rusty_s3::Method;

use super::client::{Call, Client};
use super::failure;
use super::parts::{PART_BYTES_MIN, part_bytes};
use super::xml::Element;
use crate::places::bucket::{ATTEMPTS_MAX, Failure, JOIN_MAX, Kind, check_total, fill, reserve};

/// Describes the object to create.
pub(super) struct Object<'a> {
    pub(super) key: &'a str,
    /// Lower case and sorted by name.
    pub(super) headers: &'a [(&'a str, &'a str)],
    /// A precondition header that makes the upload fail if the object has changed meanwhile.
    pub(super) condition: Option<(&'a str, &'a str)>,
    /// The length, if known in advance.
    pub(super) bytes: Option<u64>,
}

pub(super) struct Upload<'a> {
    pub(super) client: &'a Client,
    pub(super) object: Object<'a>,
    /// Prefix of error messages, such as "cannot store s3://bucket/key".
    pub(super) asked: &'a str,
}

impl Upload<'_> {
    /// Uploads all of `source` and returns the number of bytes.
    pub(super) fn run(&self, source: &mut dyn Read) -> Result<u64, Failure> {
        let _memory = reserve(self.object.bytes.unwrap_or(u64::MAX).min(PART_BYTES_MIN))?;
        let mut part = Vec::new();
        let is_last = self.fill(&mut part, source, 1)?;
        let total = self.object.bytes;
        if is_last {
            check_total(self.asked, total, part.len() as u64)?;
            self.put(&part)?;
            return Ok(part.len() as u64);
        }
        self.remove_leftovers();
        let id = self.begin()?;
        let sent = self.send_parts(&id, part, source).and_then(|(sent, tags)| {
            check_total(self.asked, total, sent)?;
            self.join(&id, &tags, sent)?;
            Ok(sent)
        });
        match &sent {
            Err(failure) if failure.kind == Kind::Unknown => self.client.leave_joining(&id),
            Err(_) => self.abort(self.object.key, &id),
            Ok(_) => {}
        }
        sent
    }

    fn put(&self, body: &[u8]) -> Result<(), Failure> {
        let mut headers = self.object.headers.to_vec();
        headers.extend(self.object.condition);
        headers.sort_unstable();
        let call = Call::new(self.asked, Method::Put, Some(self.object.key));
        let call = Call { headers: self.object.headers, body, ..call };
        match self.client.send(&Call { headers: &headers, ..call.clone() }) {
            Err(failure)
                if failure.kind == Kind::Unsupported && self.object.condition.is_some() =>
            {
                log::debug!("{}; trying without a condition", failure.text);
                self.client.send(&call).map(drop)
            }
            // An earlier attempt may have succeeded although its response was lost.
            Err(failure) if failure.kind == Kind::Changed => {
                let is_there = self.is_there(body.len() as u64).unwrap_or(false);
                if is_there { Ok(()) } else { Err(failure) }
            }
            sent => sent.map(drop),
        }
    }

    fn begin(&self) -> Result<String, Failure> {
        let call = Call::new(self.asked, Method::Post, Some(self.object.key));
        let call = Call { query: &[("uploads", "")], headers: self.object.headers, ..call };
        let answer = self.client.send(&call)?;
        let id = answer.whole_text(self.asked)?;
        let id = Element::parse(&id);
        let id = id.as_ref().and_then(|root| root.value("UploadId"));
        id.map(str::to_owned)
            .ok_or_else(|| Failure::of_ours(format!("{}: no UploadId in the response", self.asked)))
    }

    /// Sends the buffered first part and all others. Returns the total bytes and the ETags.
    fn send_parts(
        &self,
        id: &str,
        mut part: Vec<u8>,
        source: &mut dyn Read,
    ) -> Result<(u64, Vec<String>), Failure> {
        let (mut sent, mut tags) = (0, Vec::new());
        let mut is_last = false;
        while !part.is_empty() {
            let number = tags.len() as u64 + 1;
            tags.push(self.send_part(id, number, &part)?);
            sent += part.len() as u64;
            part.clear();
            if !is_last {
                is_last = self.fill(&mut part, source, number + 1)?;
            }
        }
        Ok((sent, tags))
    }

    fn send_part(&self, id: &str, number: u64, body: &[u8]) -> Result<String, Failure> {
        let number = number.to_string();
        let query = [("partNumber", number.as_str()), ("uploadId", id)];
        let call = Call::new(self.asked, Method::Put, Some(self.object.key));
        let answer = self.client.send(&Call { query: &query, body, ..call })?;
        let tag = answer.header("etag").map(str::to_owned);
        tag.ok_or_else(|| Failure::of_ours(format!("{}: no ETag for part {number}", self.asked)))
    }

    /// Completes the multipart upload.
    ///
    /// This can take minutes, and the service continues even if the response is lost or a proxy
    /// times out. In that case, checks for the object and repeats the idempotent request for up to
    /// [`JOIN_MAX`]. Fails with [`Kind::Unknown`] if the service may still be working.
    pub(super) fn join(&self, id: &str, tags: &[String], bytes: u64) -> Result<(), Failure> {
        let parts = tags.iter().enumerate().map(|(at, tag)| {
            let number = at + 1;
            let tag = escape(tag.as_str());
            format!("<Part><PartNumber>{number}</PartNumber><ETag>{tag}</ETag></Part>")
        });
        let parts: String = parts.collect();
        let body = format!("<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>");
        let query = [("uploadId", id)];
        let call = Call::new(self.asked, Method::Post, Some(self.object.key));
        let headers: Vec<(&str, &str)> = self.object.condition.into_iter().collect();
        let call = Call { query: &query, body: body.as_bytes(), patience: JOIN_MAX, ..call };
        let mut call = Call { headers: &headers, ..call };
        let (began, mut pauses, mut may_go_on) = (Instant::now(), 0, false);
        for count in 1.. {
            let Err(failure) = self.join_once(&call) else { return Ok(()) };
            if self.client.wire.is_stopping() {
                return Err(Failure { kind: Kind::Unknown, ..failure });
            }
            may_go_on |= failure.is_transient() && !failure.is_of_service();
            // An earlier attempt may have succeeded although its response was lost.
            if (may_go_on || count > 1) && self.is_there(bytes).unwrap_or(false) {
                return Ok(());
            }
            if failure.kind == Kind::Unsupported && !call.headers.is_empty() {
                call.headers = &[];
                continue;
            }
            if !failure.is_transient() {
                return Err(failure);
            }
            let is_over =
                if may_go_on { began.elapsed() >= JOIN_MAX } else { count >= ATTEMPTS_MAX };
            let kind = if may_go_on { Kind::Unknown } else { failure.kind };
            if is_over {
                return Err(Failure { kind, ..failure }.after(count, began.elapsed()));
            }
            log::debug!("{}; trying again", failure.text);
            self.client.wire.pause(pauses).map_err(|stopping| Failure { kind, ..stopping })?;
            pauses += 1;
        }
        unreachable!("attempts end with their time")
    }

    /// Sends the completion request once. A late error can arrive in the body of a 200 response.
    fn join_once(&self, call: &Call<'_>) -> Result<(), Failure> {
        let answer = self.client.send_once(call)?;
        let status = answer.status;
        let text = answer.whole_text(self.asked)?;
        match Element::parse(text.trim()) {
            Some(root) if root.name() == "Error" => {
                let none = ureq::http::HeaderMap::new();
                Err(failure::of_answer(self.asked, status, &none, &text))
            }
            Some(_) => Ok(()),
            None => Err(Failure::transient(format!("{}: its answer was cut short", self.asked))),
        }
    }

    /// Whether the object's length and metadata match this upload. Fails if the HEAD request does.
    pub(super) fn is_there(&self, bytes: u64) -> Result<bool, Failure> {
        let asked = self.client.settings.keys.asked("look at", self.object.key);
        let answer = self.client.send(&Call::new(&asked, Method::Head, Some(self.object.key)))?;
        let mut notes =
            self.object.headers.iter().filter(|(name, _)| name.starts_with("x-amz-meta-"));
        let is_this = notes.all(|(name, value)| answer.header(name).is_none_or(|is| is == *value));
        Ok(is_this && answer.length().is_none_or(|length| length == bytes))
    }

    /// Aborts a multipart upload. If that fails, the next upload tries again.
    fn abort(&self, key: &str, id: &str) {
        let query = [("uploadId", id)];
        let call = Call::new("cannot end an upload", Method::Delete, Some(key));
        if let Err(failure) = self.client.send_once(&Call { query: &query, ..call }) {
            log::debug!("parts of an upload are left at the service: {}", failure.text);
        }
    }

    /// Aborts unfinished uploads of this key, whose parts cost money and appear in no object
    /// listing. Without permission, leaves them to the bucket's lifecycle rules. Uploads of other
    /// keys may belong to another cluster and are left alone.
    pub(super) fn remove_leftovers(&self) {
        let query = [("prefix", self.object.key), ("uploads", "")];
        let call = Call::new("cannot list uploads", Method::Get, None);
        let listed = self.client.send_once(&Call { query: &query, ..call });
        let listed = listed.and_then(|answer| answer.whole_text("cannot list uploads"));
        let root = match listed {
            Ok(text) => Element::parse(&text),
            Err(failure) => return log::debug!("{}", failure.text),
        };
        for upload in root.iter().flat_map(|root| root.all("Upload")) {
            let (Some(key), Some(id)) = (upload.value("Key"), upload.value("UploadId")) else {
                continue;
            };
            if key == self.object.key && !self.client.may_be_joining(id) {
                log::info!("aborting an unfinished upload of {key}");
                self.abort(key, id);
            }
        }
    }

    /// Reads part `number` into the buffer. Returns whether the source has ended.
    fn fill(
        &self,
        part: &mut Vec<u8>,
        source: &mut dyn Read,
        number: u64,
    ) -> Result<bool, Failure> {
        let bytes = part_bytes(number, self.object.bytes)
            .map_err(|why| Failure::of_ours(format!("{}: {why}", self.asked)))?;
        debug_assert!(bytes >= PART_BYTES_MIN, "services refuse smaller parts");
        fill(part, source, bytes)
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader, Read as _, Write as _};
    use std::net::{SocketAddr, TcpListener};
    use std::sync::{Arc, Mutex};
    use std::time::Duration;

    use serde_json::json;

    use super::{Object, Upload};
    use crate::fields::Fields;
    use crate::os;
    use crate::places::Purpose;
    use crate::places::bucket::{Failure, Kind};
    use crate::places::s3::client::Client;
    use crate::stop::Stop;

    /// Idle timeout of all other requests.
    const SILENCE_MAX: Duration = Duration::from_secs(2);

    const DONE: &str = "<CompleteMultipartUploadResult/>";

    /// A scripted response: delay, status and body.
    type Answer = (Duration, &'static str, &'static str);

    /// Serves these responses, one per connection, and records the request methods.
    fn serve(answers: Vec<Answer>) -> (SocketAddr, Arc<Mutex<Vec<String>>>) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let seen = Arc::new(Mutex::new(Vec::new()));
        let asked = Arc::clone(&seen);
        let serve = move || {
            for (silence, status, body) in answers {
                let mut reader = BufReader::new(listener.accept().unwrap().0);
                let (mut first, mut length) = (String::new(), 0);
                reader.read_line(&mut first).unwrap();
                let mut line = String::new();
                while reader.read_line(&mut line).unwrap() > 2 {
                    if let Some(digits) = line.strip_prefix("content-length: ") {
                        length = digits.trim().parse().unwrap();
                    }
                    line.clear();
                }
                std::io::copy(&mut reader.by_ref().take(length), &mut std::io::sink()).unwrap();
                os::lock(&asked).push(first[..4].trim().to_owned());
                std::thread::sleep(silence);
                let length = body.len();
                let head = format!(
                    "HTTP/1.1 {status}\r\ncontent-length: {length}\r\nconnection: close\r\n\r\n"
                );
                // The client may have disconnected.
                reader.get_mut().write_all((head + body).as_bytes()).ok();
            }
        };
        drop(os::spawn("service", serve).unwrap());
        (address, seen)
    }

    fn client(address: SocketAddr, stop: &Stop) -> Client {
        let sub = json!({
            "access_key_id": "a", "secret_access_key": "b", "bucket": "c", "path": "db",
            "endpoint": format!("http://{address}"),
        });
        let sub = Fields::new("in sub", sub).unwrap();
        Client::new(sub, &Purpose::Restore(SILENCE_MAX), stop).unwrap()
    }

    fn join(address: SocketAddr, stop: &Stop) -> Result<(), Failure> {
        let client = client(address, stop);
        let object = Object { key: "db", headers: &[], condition: None, bytes: None };
        Upload { client: &client, object, asked: "cannot store" }.join("id", &["tag".to_owned()], 0)
    }

    #[test]
    fn the_answer_may_come_later_than_any_other() {
        let (address, seen) = serve(vec![(SILENCE_MAX * 3 / 2, "200 OK", DONE)]);
        join(address, &Stop::default()).unwrap();
        assert_eq!(*os::lock(&seen), ["POST"]);
    }

    #[test]
    fn what_a_gateway_no_longer_waits_for_goes_on() {
        let now = Duration::ZERO;
        let (address, seen) = serve(vec![
            (now, "504 Gateway Timeout", "<html>"),
            (now, "404 Not Found", ""),
            (now, "500 Error", "<Error><Code>InternalError</Code></Error>"),
            (now, "200 OK", ""),
        ]);
        join(address, &Stop::default()).unwrap();
        assert_eq!(*os::lock(&seen), ["POST", "HEAD", "POST", "HEAD"], "nothing is aborted");
    }

    #[test]
    fn a_node_that_stops_neither_waits_for_it_nor_takes_it_back() {
        let (address, seen) = serve(vec![(Duration::from_secs(600), "200 OK", DONE)]);
        let stop = Stop::default();
        let stopping = stop.clone();
        let wait = move || {
            while os::lock(&seen).is_empty() {
                std::thread::sleep(Duration::from_millis(5));
            }
            stopping.set();
        };
        drop(os::spawn("stop", wait).unwrap());
        assert_eq!(join(address, &stop).unwrap_err().kind, Kind::Unknown);
    }

    #[test]
    fn a_condition_is_dropped_only_if_it_is_unsupported() {
        for (status, body, is_dropped) in [
            ("409 Conflict", "<Error><Code>ConditionalRequestConflict</Code></Error>", false),
            ("400 Bad", "<Error><Code>BadDigest</Code></Error>", false),
            ("400 Bad", "<Error><Message>If-None-Match is not supported</Message></Error>", true),
            ("501 No", "<Error><Code>NotImplemented</Code></Error>", true),
        ] {
            for is_multipart in [false, true] {
                let now = Duration::ZERO;
                let (address, seen) = serve(vec![(now, status, body), (now, "200 OK", DONE)]);
                let client = client(address, &Stop::default());
                let condition = Some(("if-none-match", "*"));
                let object = Object { key: "db", headers: &[], condition, bytes: None };
                let upload = Upload { client: &client, object, asked: "cannot store" };
                let sent = if is_multipart {
                    upload.join("id", &[], 0)
                } else {
                    upload.run(&mut &b"copy"[..]).map(drop)
                };
                assert_eq!(sent.is_ok(), is_dropped, "{body}");
                assert_eq!(os::lock(&seen).len(), 1 + usize::from(is_dropped), "{body}");
            }
        }
    }
}
