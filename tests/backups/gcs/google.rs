//! An in-memory model of Google's OAuth token service and the Cloud Storage JSON API, which `mock`
//! serves over HTTP. The model panics if a request violates the protocol.

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use memchr::memmem;
use percent_encoding::percent_decode_str;
use rustls::SignatureScheme;
use serde_json::{Value, json};

pub(super) const KEY: &str = include_str!("not-a-secret.pem");
pub(super) const EMAIL: &str = "backups@example.invalid";

/// The size of every chunk of a resumable upload, except the last, must be a multiple of this.
const QUANTUM: usize = 256 << 10;

/// The number of objects on a page of a listing. It is small, so that most listings have several
/// pages.
const PAGE_OBJECTS: usize = 3;

type Pairs = BTreeMap<String, String>;

pub(crate) struct Request {
    pub(crate) method: String,
    pub(crate) url: String,
    pub(crate) headers: Pairs,
    pub(crate) body: Vec<u8>,
    /// Whether to simulate a broken connection, after which the service keeps only the start of the
    /// chunk.
    pub(super) is_cut: bool,
}

pub(crate) struct Reply {
    pub(super) status: u16,
    pub(super) headers: String,
    pub(super) body: Vec<u8>,
}

#[derive(Clone)]
pub(super) struct Object {
    pub(super) resource: Value,
    pub(super) bytes: Vec<u8>,
}

#[derive(Default)]
pub(super) struct Google {
    pub(super) lacks_bucket: bool,
    pub(super) objects: BTreeMap<String, Object>,
    /// The valid tokens.
    pub(super) tokens: Vec<String>,
    pub(super) token_seconds: Option<u64>,
    pub(super) seconds_ahead: i64,
    /// Each resumable upload with the query that began it.
    uploads: Vec<(Object, Pairs)>,
    counter: u64,
}

impl Reply {
    pub(crate) fn new(status: u16, body: impl Into<Vec<u8>>) -> Self {
        Self { status, headers: String::new(), body: body.into() }
    }

    fn json(value: &Value) -> Self {
        Self::new(200, value.to_string())
    }

    pub(super) fn error(status: u16, reason: &str, message: &str) -> Self {
        let error = json!({"code": status, "message": message, "errors": [{"reason": reason}]});
        Self::new(status, json!({"error": error}).to_string())
    }

    pub(crate) fn with(mut self, header: &str) -> Self {
        self.headers += &format!("{header}\r\n");
        self
    }
}

impl Google {
    pub(super) fn answer(&mut self, request: &Request) -> Reply {
        let (path, query) = request.url.split_once('?').unwrap_or((&request.url, ""));
        if (request.method.as_str(), path) == ("POST", "/token") {
            return self.grant(request);
        }
        let token = request.headers["authorization"].strip_prefix("Bearer ");
        if !self.tokens.iter().any(|valid| Some(valid.as_str()) == token) {
            return Reply::error(401, "authError", "Invalid Credentials");
        }
        let query = pairs(query);
        let path = path.replacen("/storage/v1/b", "/api", 1);
        match (request.method.as_str(), &path.split('/').collect::<Vec<_>>()[1..]) {
            ("POST", ["api"]) => {
                assert_eq!(query["project"], "project", "the key's project");
                assert_eq!(parse(&request.body), json!({"name": "copies"}), "the bucket");
                self.lacks_bucket = false;
                Reply::json(&json!({"name": "copies"}))
            }
            _ if self.lacks_bucket => {
                Reply::error(404, "notFound", "The specified bucket does not exist.")
            }
            ("GET", ["api", "copies"]) => Reply::error(403, "forbidden", "No storage.buckets.get."),
            ("GET", ["api", "copies", "o"]) => self.list(&query),
            (_, ["api", "copies", "o", key, ..]) if !self.objects.contains_key(&decode(key)) => {
                Reply::new(404, "No such object")
            }
            ("GET", ["api", "copies", "o", key]) => self.read(&decode(key), &query, request),
            ("DELETE", ["api", "copies", "o", key]) => {
                self.objects.remove(&decode(key));
                Reply::new(204, "")
            }
            ("POST", ["api", "copies", "o", from, "rewriteTo", "b", "copies", "o", to]) => {
                let is_done = query.get("rewriteToken").is_some_and(|token| token == "a+b");
                if is_done {
                    let bytes = self.objects[&decode(from)].bytes.clone();
                    self.insert(json!({"name": decode(to)}), bytes);
                }
                Reply::json(&json!({"done": is_done, "rewriteToken": "a+b"}))
            }
            ("POST", ["upload", "api", "copies", "o"]) => self.begin(query, request),
            ("PUT", ["upload", "api", "copies", "o"]) => self.append(&query["upload_id"], request),
            ("DELETE", ["upload", "api", "copies", "o"]) => Reply::new(499, ""),
            other => panic!("no such request: {other:?}"),
        }
    }

    pub(super) fn insert(&mut self, mut resource: Value, bytes: Vec<u8>) -> Value {
        self.counter += 1;
        resource["generation"] = json!(self.counter.to_string());
        resource["timeCreated"] = json!(self.now().to_string());
        resource["size"] = json!(bytes.len().to_string());
        resource["crc32c"] = json!(checksum(&bytes));
        let object = Object { resource: resource.clone(), bytes };
        self.objects.insert(text(&resource["name"]).to_owned(), object);
        resource
    }

    fn now(&self) -> jiff::Timestamp {
        let now = i64::try_from(quorlite::common::os::wall_clock().as_millis()).expect("it fits");
        jiff::Timestamp::from_millisecond(now + self.seconds_ahead * 1000).expect("a time")
    }

    /// Returns one page of a listing. The token of a page is its first key.
    fn list(&self, query: &Pairs) -> Reply {
        assert_eq!(query["delimiter"], "/", "one folder is listed");
        let is_in =
            |key: &str| key.strip_prefix(&query["prefix"]).is_some_and(|rest| !rest.contains('/'));
        let first =
            query.get("pageToken").or(query.get("startOffset")).cloned().unwrap_or_default();
        let mut objects = self.objects.range(first..).filter(|(key, _)| is_in(key));
        let items: Vec<_> =
            objects.by_ref().take(PAGE_OBJECTS).map(|(_, object)| &object.resource).collect();
        let mut page = if items.is_empty() { json!({}) } else { json!({"items": items}) };
        if let Some((next, _)) = objects.next() {
            page["nextPageToken"] = json!(next);
        }
        if query["fields"].contains("prefixes") {
            let dir = |key: &String| {
                let (name, _) = key.strip_prefix(&query["prefix"])?.split_once('/')?;
                Some(format!("{}{name}/", query["prefix"]))
            };
            page["prefixes"] = json!(self.objects.keys().filter_map(dir).collect::<BTreeSet<_>>());
        }
        Reply::json(&page)
    }

    fn grant(&mut self, request: &Request) -> Reply {
        assert_eq!(request.headers["content-type"], "application/x-www-form-urlencoded", "a form");
        let form = pairs(&String::from_utf8_lossy(&request.body));
        assert_eq!(form["grant_type"], "urn:ietf:params:oauth:grant-type:jwt-bearer", "the grant");
        let now = self.now();
        let refuse = |reason: &str| {
            Reply::new(
                400,
                json!({"error": "invalid_grant", "error_description": reason}).to_string(),
            )
            .with(&now.strftime("date: %a, %d %b %Y %T GMT").to_string())
        };
        let Some(claims) = verify(&form["assertion"]) else {
            return refuse("Invalid JWT Signature.");
        };
        let issued = claims["iat"].as_i64().expect("a time");
        let expected = json!({
            "iss": EMAIL, "aud": "https://oauth2.googleapis.com/token", "iat": issued,
            "exp": issued + 3600, "scope": "https://www.googleapis.com/auth/devstorage.read_write",
        });
        assert_eq!(claims, expected, "the claims");
        if !(issued - 300..issued + 3600).contains(&now.as_second()) {
            return refuse("Invalid JWT: Token must be in a reasonable timeframe.");
        }
        self.counter += 1;
        self.tokens.push(format!("granted-{}", self.counter));
        let seconds = self.token_seconds.unwrap_or(3599);
        Reply::json(&json!({"access_token": self.tokens.last(), "expires_in": seconds}))
    }

    /// Returns the error response if the request's `ifGenerationMatch` condition does not hold.
    fn failed_precondition(&self, key: &str, query: &Pairs) -> Option<Reply> {
        let generation =
            self.objects.get(key).map_or("0", |object| text(&object.resource["generation"]));
        (query.get("ifGenerationMatch")? != generation)
            .then(|| Reply::error(412, "conditionNotMet", "A precondition did not hold."))
    }

    fn read(&self, key: &str, query: &Pairs, request: &Request) -> Reply {
        let Object { resource, bytes } = &self.objects[key];
        if let Some(refusal) = self.failed_precondition(key, query) {
            return refusal;
        }
        if query.get("alt").is_none_or(|alt| alt != "media") {
            return Reply::json(resource);
        }
        let reply = match request.headers.get("range") {
            None => Reply::new(200, &bytes[..]),
            Some(range) => {
                let start = range.strip_prefix("bytes=").and_then(|rest| rest.strip_suffix('-'));
                let (start, total) = (number(start.expect("an open range")), bytes.len());
                Reply::new(206, &bytes[start..])
                    .with(&format!("content-range: bytes {start}-{}/{total}", total - 1))
            }
        };
        reply
            .with(&format!("x-goog-generation: {}", text(&resource["generation"])))
            .with(&format!("x-goog-hash: md5=AA==,crc32c={}", text(&resource["crc32c"])))
    }

    fn begin(&mut self, query: Pairs, request: &Request) -> Reply {
        let kind = &request.headers["content-type"];
        if query["uploadType"] == "resumable" {
            assert!(kind.starts_with("application/json"), "{kind}");
            let (host, id) = (&request.headers["host"], self.uploads.len());
            self.uploads.push((Object { resource: parse(&request.body), bytes: vec![] }, query));
            return Reply::new(200, "")
                .with(&format!("location: http://{host}{}&upload_id={id}", request.url));
        }
        assert_eq!(query["uploadType"], "multipart", "the type of upload");
        let boundary = kind.strip_prefix("multipart/related; boundary=").expect("two parts");
        let start = format!("--{boundary}\r\nContent-Type: application/json\r\n\r\n");
        let body = request.body.strip_prefix(start.as_bytes()).expect("the description is first");
        let (resource, body) = body.split_at(memmem::find(body, b"\r\n--").expect("a boundary"));
        let resource = parse(resource);
        let kind = text(&resource["contentType"]);
        let middle = format!("\r\n--{boundary}\r\nContent-Type: {kind}\r\n\r\n");
        let body = body.strip_prefix(middle.as_bytes()).expect("the types agree");
        let bytes = body.strip_suffix(format!("\r\n--{boundary}--\r\n").as_bytes());
        self.finish(Object { resource, bytes: bytes.expect("an end").to_vec() }, &query)
    }

    fn append(&mut self, id: &str, request: &Request) -> Reply {
        let (Object { resource, bytes }, _) = &mut self.uploads[number(id)];
        if !resource["generation"].is_null() {
            return Reply::json(resource);
        }
        let range = request.headers["content-range"].strip_prefix("bytes ");
        let (span, total) = range.and_then(|range| range.split_once('/')).expect("a range");
        let (start, count) = (bytes.len(), request.body.len());
        let expected = if count == 0 { "*" } else { &format!("{start}-{}", start + count - 1) };
        assert_eq!(span, expected, "a chunk continues the upload");
        assert!(total != "*" || count % QUANTUM == 0, "a chunk of {count} bytes");
        bytes.extend(&request.body[..if request.is_cut { QUANTUM.min(count) } else { count }]);
        if total == "*" || request.is_cut {
            return match bytes.len() {
                0 => Reply::new(308, ""),
                count => Reply::new(308, "").with(&format!("range: bytes=0-{}", count - 1)),
            };
        }
        assert_eq!(number(total), bytes.len(), "the total");
        resource["crc32c"] = json!(request.headers["x-goog-hash"].strip_prefix("crc32c="));
        let (object, query) = self.uploads[number(id)].clone();
        let reply = self.finish(object, &query);
        self.uploads[number(id)].0.resource = parse(&reply.body);
        reply
    }

    fn finish(&mut self, Object { resource, bytes }: Object, query: &Pairs) -> Reply {
        if text(&resource["crc32c"]) != checksum(&bytes) {
            return Reply::error(
                400,
                "invalid",
                "Provided CRC32C doesn't match calculated CRC32C.",
            );
        }
        self.failed_precondition(text(&resource["name"]), query)
            .unwrap_or_else(|| Reply::json(&self.insert(resource, bytes)))
    }
}

/// Returns the claims of a JWT if [`KEY`] has signed it.
fn verify(jwt: &str) -> Option<Value> {
    let decode = |part: &str| URL_SAFE_NO_PAD.decode(part).ok();
    let (signed, signature) = jwt.rsplit_once('.')?;
    let all = crate::support::tls_provider().signature_verification_algorithms.mapping;
    let (_, rs256) = all.iter().find(|(scheme, _)| *scheme == SignatureScheme::RSA_PKCS1_SHA256)?;
    let key = rcgen::KeyPair::from_pem(KEY).expect("it is a key");
    rs256[0].verify_signature(key.public_key_raw(), signed.as_bytes(), &decode(signature)?).ok()?;
    let (header, claims) = signed.split_once('.')?;
    let is_known = parse(&decode(header)?) == json!({"alg": "RS256", "typ": "JWT", "kid": "1"});
    is_known.then_some(parse(&decode(claims)?))
}

pub(crate) fn pairs(query: &str) -> Pairs {
    let pairs = query.split('&').filter_map(|pair| pair.split_once('='));
    pairs.map(|(name, value)| (name.to_owned(), decode(value))).collect()
}

fn decode(text: &str) -> String {
    percent_decode_str(&text.replace('+', " ")).decode_utf8_lossy().into_owned()
}

fn checksum(bytes: &[u8]) -> String {
    STANDARD.encode(crc32c::crc32c(bytes).to_be_bytes())
}

fn parse(bytes: &[u8]) -> Value {
    serde_json::from_slice(bytes).expect("it is JSON")
}

fn text(value: &Value) -> &str {
    value.as_str().expect("it is a string")
}

pub(super) fn number(text: &str) -> usize {
    text.parse().expect("it is a number")
}
