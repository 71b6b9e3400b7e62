//! An in-memory model of S3, served on the loopback interface, that can imitate the quirks of
//! particular S3-compatible services. It checks only the timestamp of a request's signature.

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Instant;

use jiff::Timestamp;
use quorlite::common::os;

use crate::backups::bucket::{error, start};
use crate::backups::gcs::google::{Reply, Request, pairs};
use crate::backups::gcs::mock::{encode, receive};

const DAY_SECONDS: i64 = 86_400;

pub(crate) struct ModelBucket {
    pub(crate) url: String,
    service: Arc<Mutex<Service>>,
}

#[derive(Default)]
pub(crate) struct Service {
    pub(super) seconds_ahead: i64,
    /// Whether to refuse conditional writes and keep old versions, as Backblaze B2 does.
    pub(super) is_b2: bool,
    /// Whether to ignore `If-None-Match`, as Garage does.
    pub(super) ignores_conditions: bool,
    /// Changes all ETags, as a move to another provider does.
    pub(super) etag_seed: u32,
    /// An object that another writer creates as soon as its name has been looked up once.
    pub(super) contested: Option<&'static str>,
    /// A request whose head contains one of these strings gets a 403.
    pub(super) denied: Vec<&'static str>,
    pub(super) expiry_days: Option<i64>,
    pub(super) expires_versions: bool,
    /// Until this time, requests get a 503 with `Retry-After`.
    pub(super) busy_until: Option<Instant>,
    pub(crate) objects: BTreeMap<String, Vec<u8>>,
    /// The storage class of an object, and whether the service refuses to read it.
    pub(super) classes: BTreeMap<String, (&'static str, bool)>,
    parts: Vec<Vec<u8>>,
    /// The head of each request, and the code of each error.
    seen: Vec<String>,
}

impl ModelBucket {
    pub(crate) fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("there is a port");
        let address = listener.local_addr().expect("it is bound");
        let service = Arc::new(Mutex::default());
        let shared = Arc::downgrade(&service);
        start(move || {
            for caller in listener.incoming().flatten() {
                let Some(service) = shared.upgrade() else { return };
                start(move || drop(serve(&caller, &service)));
            }
        });
        Self { url: format!("s3://copies/app?endpoint=http://{address}"), service }
    }

    pub(crate) fn service(&self) -> MutexGuard<'_, Service> {
        os::lock(&self.service)
    }

    pub(super) fn count(&self, words: &str) -> usize {
        self.service().seen.iter().filter(|line| line.contains(words)).count()
    }
}

fn serve(mut caller: &TcpStream, service: &Mutex<Service>) -> io::Result<()> {
    let (head, request) = receive(caller)?;
    let mut service = os::lock(service);
    let reply = service.refusal(&head, &request).unwrap_or_else(|| service.answer(&request));
    let mut bytes = encode(&reply.with(&format!("date: {}", service.date(0))));
    service.seen.push(head);
    drop(service);
    if request.method == "HEAD" {
        bytes.truncate(memchr::memmem::find(&bytes, b"\r\n\r\n").expect("a head") + 4);
    }
    caller.write_all(&bytes)
}

impl Service {
    fn time(&self, later: i64, format: &str) -> String {
        let now = os::wall_clock().as_secs().cast_signed() + self.seconds_ahead;
        Timestamp::from_second(now + later).expect("a time").strftime(format).to_string()
    }

    fn date(&self, later: i64) -> String {
        self.time(later, "%a, %d %b %Y %T GMT")
    }

    fn fail(&mut self, status: u16, code: &str) -> Reply {
        self.seen.push(code.to_owned());
        Reply::new(status, error(code, "No."))
    }

    fn refusal(&mut self, head: &str, request: &Request) -> Option<Reply> {
        if let Some(left) =
            self.busy_until.and_then(|until| until.checked_duration_since(Instant::now()))
        {
            let header = format!("retry-after: {}", left.as_secs() + 1);
            return Some(self.fail(503, "SlowDown").with(&header));
        }
        let [first, last] = [-900, 900].map(|later| self.time(later, "%Y%m%dT%H%M%SZ"));
        let signed = head.split_once("X-Amz-Date=").expect("it is signed").1.to_owned();
        if !(first..last).contains(&signed) || self.denied.iter().any(|words| head.contains(words))
        {
            return Some(self.fail(403, "AccessDenied"));
        }
        let has_condition = request.headers.keys().any(|name| name.starts_with("if-"));
        (self.is_b2 && has_condition && request.method != "GET")
            .then(|| self.fail(501, "NotImplemented"))
    }

    fn answer(&mut self, request: &Request) -> Reply {
        let (path, query) = request.url.split_once('?').expect("it is signed");
        let has = |name| query.split('&').any(|pair| pair.split('=').next() == Some(name));
        let (key, done) = (path.trim_start_matches("/copies/"), |text: &str| Reply::new(200, text));
        let is_taken =
            request.headers.contains_key("if-none-match") && self.objects.contains_key(key);
        match request.method.as_str() {
            "GET" if has("list-type") => {
                self.list(pairs(query).get("prefix").map_or("", String::as_str))
            }
            "GET" if has("lifecycle") => self.rules(),
            "GET" if has("versioning") && self.is_b2 => done("<V><Status>Enabled</Status></V>"),
            _ if key.is_empty() => done("<Nothing/>"),
            "POST" if has("uploads") => done("<Begun><UploadId>1</UploadId></Begun>"),
            "PUT" if has("partNumber") => {
                self.parts.push(request.body.clone());
                done("").with("etag: part")
            }
            "POST" => self.complete_upload(key),
            "PUT" if is_taken && !self.ignores_conditions => self.fail(412, "PreconditionFailed"),
            "PUT" => {
                self.classes.remove(key);
                self.objects.insert(key.to_owned(), request.body.clone());
                done("")
            }
            "DELETE" => {
                self.objects.remove(key);
                done("")
            }
            "GET" if self.classes.get(key).is_some_and(|(_, is_cold)| *is_cold) => {
                self.fail(403, "InvalidObjectState")
            }
            _ => self.read(key),
        }
    }

    /// Completes a multipart upload. As Cloudflare R2 does, it requires all parts to have the same
    /// size, except that the last may be smaller.
    fn complete_upload(&mut self, key: &str) -> Reply {
        let parts = std::mem::take(&mut self.parts);
        let whole = parts.concat();
        if !whole.chunks(parts[0].len()).map(<[u8]>::len).eq(parts.iter().map(Vec::len)) {
            return self.fail(400, "InvalidPart");
        }
        self.objects.insert(key.to_owned(), whole);
        Reply::new(200, "<Joined/>")
    }

    fn read(&mut self, key: &str) -> Reply {
        let Some(bytes) = self.objects.get(key) else {
            if self.contested.take_if(|end| key.ends_with(*end)).is_some() {
                self.objects.insert(key.to_owned(), b"theirs".to_vec());
            }
            return self.fail(404, "NoSuchKey");
        };
        let reply = Reply::new(200, &bytes[..])
            .with(&format!("etag: \"{}\"", crc32c::crc32c_append(self.etag_seed, bytes)))
            .with(&format!("last-modified: {}", self.date(0)))
            .with(&format!("x-amz-storage-class: {}", self.class(key)))
            .with("x-amz-version-id: 1");
        let Some(days) = self.expiry_days else { return reply };
        let date = self.date(days * DAY_SECONDS);
        reply.with(&format!("x-amz-expiration: expiry-date=\"{date}\", rule-id=\"old\""))
    }

    fn class(&self, key: &str) -> &str {
        self.classes.get(key).map_or("STANDARD", |(class, _)| class)
    }

    fn list(&self, prefix: &str) -> Reply {
        let mut text = "<ListBucketResult>".to_owned();
        for (key, bytes) in self.objects.iter().filter(|(key, _)| key.starts_with(prefix)) {
            text += &format!(
                "<Contents><Key>{key}</Key><Size>{}</Size><StorageClass>{}</StorageClass></Contents>",
                bytes.len(),
                self.class(key)
            );
        }
        Reply::new(200, text + "</ListBucketResult>")
    }

    fn rules(&mut self) -> Reply {
        let action = match self.expiry_days {
            Some(days) => &format!("<Expiration><Days>{days}</Days></Expiration>"),
            None if self.expires_versions => "<NoncurrentVersionExpiration/>",
            None => return self.fail(404, "NoSuchLifecycleConfiguration"),
        };
        let rule = format!("<Rule><Status>Enabled</Status><Filter/>{action}</Rule>");
        Reply::new(200, format!("<LifecycleConfiguration>{rule}</LifecycleConfiguration>"))
    }
}
