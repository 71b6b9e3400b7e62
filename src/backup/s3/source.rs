//! Downloads an object as a stream that resumes after a broken connection.

use std::io::{self, Read};
use std::sync::Arc;
use std::time::Duration;

use rusty_s3::Method;

use super::client::{Answer, Call, Client};
use super::failure::{Failure, Kind};
use super::object::{self, CATALOGUE_BYTES_MAX};
use super::settings::Settings;
use super::upload::{Object, Upload};
use crate::backup::catalogue::CATALOGUE;
use crate::backup::restore::choice::Choice;
use crate::backup::store::Store;
use crate::backup::target::{Source, Stop};

/// Maximum number of consecutive resumes without progress.
const CONTINUED_MAX: u32 = 5;

/// One object to restore from.
pub(in crate::backup) struct Download {
    client: Arc<Client>,
    key: String,
    /// The remaining candidates, once the catalogue has been read.
    choice: Option<Choice>,
}

/// A resumable reader of an object.
struct Stream {
    client: Arc<Client>,
    key: String,
    asked: String,
    /// The ETag of the version being read.
    tag: Option<String>,
    length: Option<u64>,
    read: u64,
    body: Box<dyn Read + Send>,
    /// Number of resumes since the last progress.
    continued: u32,
}

impl Download {
    /// Fails if the CA certificates are unusable.
    pub(super) fn new(
        settings: Settings,
        silence_max: Duration,
        stop: Stop,
    ) -> Result<Self, String> {
        let key = settings.path.clone();
        let client = Arc::new(Client::new(settings, silence_max, stop)?);
        Ok(Self { client, key, choice: None })
    }
}

impl Source for Download {
    fn describe(&self) -> String {
        let chosen = self.choice.as_ref().and_then(Choice::first);
        let key = chosen.map_or_else(|| self.key.clone(), |candidate| self.beside(&candidate.name));
        self.client.settings().place(&key)
    }

    fn open(&mut self) -> Result<Option<Box<dyn Read + Send>>, String> {
        let mut choice = match self.choice.take() {
            Some(choice) => choice,
            None => self.choose()?,
        };
        let mut found = None;
        while let Some(candidate) = choice.first() {
            let key = self.beside(&candidate.name);
            found = self.request(&key)?.map(|answer| (key, answer));
            if found.is_some() {
                break;
            }
            choice.pass_missing();
        }
        self.choice = Some(choice);
        Ok(found.map(|(key, answer)| self.stream(key, answer)))
    }

    fn sha256(&self) -> Option<String> {
        self.choice.as_ref()?.first()?.sha256.clone()
    }

    /// Does not fall back after a read error, because the newest copy may well be intact.
    fn pass_over(&mut self, is_unreadable: bool) -> bool {
        !is_unreadable && self.choice.as_mut().is_some_and(Choice::pass_over)
    }
}

impl Download {
    /// Starts a download; `None` if the object does not exist.
    fn request(&self, key: &str) -> Result<Option<Answer>, String> {
        let asked = format!("cannot read {}", self.client.settings().place(key));
        match self.client.send(&Call::new(&asked, Method::Get, Some(key))) {
            Err(failure) if failure.kind == Kind::Missing && failure.code != "NoSuchBucket" => {
                Ok(None)
            }
            answer => answer.map(Some).map_err(|failure| failure.text),
        }
    }

    fn stream(&self, key: String, answer: Answer) -> Box<dyn Read + Send> {
        let asked = format!("cannot read {}", self.client.settings().place(&key));
        Box::new(Stream {
            client: Arc::clone(&self.client),
            key,
            asked,
            tag: answer.header("etag").map(str::to_owned),
            length: answer.length(),
            read: 0,
            body: Box::new(answer.into_reader()),
            continued: 0,
        })
    }

    /// The key of another copy.
    fn beside(&self, name: &str) -> String {
        match self.key.rsplit_once('/') {
            Some((folder, _)) => format!("{folder}/{name}"),
            None => name.to_owned(),
        }
    }

    /// Reads the catalogue. Tolerates 403 and 404, because the keys may allow reading only the
    /// copy.
    fn choose(&self) -> Result<Choice, String> {
        let name = self.name();
        let key = format!("{}{CATALOGUE}", self.key);
        let asked = format!("cannot read {}", self.client.settings().place(&key));
        let answer = match self.client.send(&Call::new(&asked, Method::Get, Some(&key))) {
            Ok(answer) => answer,
            Err(failure)
                if failure.kind == Kind::Denied
                    || failure.kind == Kind::Missing && failure.code != "NoSuchBucket" =>
            {
                log::debug!("{}", failure.text);
                return Choice::new(name, None);
            }
            Err(failure) => return Err(failure.text),
        };
        let bytes = answer.bytes(CATALOGUE_BYTES_MAX);
        let bytes = bytes.map_err(|error| format!("{asked}: {error}"))?;
        let place = self.client.settings().place(&key);
        Choice::new(name, Some(&bytes)).map_err(|why| format!("{place}: {why}"))
    }
}

impl Store for Download {
    fn name(&self) -> &str {
        self.key.rsplit_once('/').map_or(&self.key, |(_, name)| name)
    }

    fn get(&self, name: &str) -> Result<Option<Box<dyn Read + Send>>, String> {
        let key = self.beside(name);
        Ok(self.request(&key)?.map(|answer| self.stream(key, answer)))
    }

    fn put(&self, name: &str, source: &mut dyn Read) -> Result<(), String> {
        let key = self.beside(name);
        let asked = format!("cannot store {}", self.client.settings().place(&key));
        let object = Object { key: &key, headers: &[], condition: None, bytes: None };
        let upload = Upload { client: &self.client, object, asked: &asked };
        upload.run(source).map(drop).map_err(|failure| failure.text)
    }

    fn remove(&self, name: &str) -> Result<(), String> {
        object::remove(&self.client, &self.beside(name))
    }
}

impl Stream {
    /// Requests the remaining bytes of the same version of the object.
    fn go_on(&mut self) -> Result<(), Failure> {
        let range = format!("bytes={}-", self.read);
        let headers = match &self.tag {
            Some(tag) => vec![("if-match", tag.as_str()), ("range", range.as_str())],
            None => vec![("range", range.as_str())],
        };
        let call = Call::new(&self.asked, Method::Get, Some(&self.key));
        let answer = self.client.send(&Call { headers: &headers, ..call })?;
        if begins_at(&answer) != Some(self.read) {
            let text = format!("{}: the service cannot resume the download", self.asked);
            return Err(Failure::of_ours(text));
        }
        self.body = Box::new(answer.into_reader());
        Ok(())
    }

    /// Resumes after an error, if possible.
    fn recover(&mut self, error: &io::Error) -> io::Result<()> {
        if self.length.is_none() || self.tag.is_none() || self.continued >= CONTINUED_MAX {
            let text = format!("{}: it broke off after {} bytes: {error}", self.asked, self.read);
            return Err(io::Error::new(error.kind(), text));
        }
        self.continued += 1;
        log::info!("{}: resuming at byte {} after: {error}", self.asked, self.read);
        self.go_on().map_err(|failure| match failure.kind {
            Kind::Changed => io::Error::other(format!(
                "{}: it was replaced while it was read; try again",
                self.asked
            )),
            _ => io::Error::other(failure.text),
        })
    }
}

impl Read for Stream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if buffer.is_empty() || self.length == Some(self.read) {
            return Ok(0);
        }
        loop {
            let error = match self.body.read(buffer) {
                Ok(0) if self.length.is_some() => {
                    io::Error::new(io::ErrorKind::UnexpectedEof, "it ended too early")
                }
                Ok(count) => {
                    self.read += count as u64;
                    self.continued = 0;
                    return Ok(count);
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => return Err(error),
                Err(error) => error,
            };
            self.recover(&error)?;
        }
    }
}

/// The start offset of a partial response.
fn begins_at(answer: &Answer) -> Option<u64> {
    let range = answer.header("content-range").filter(|_| answer.status == 206)?;
    range.strip_prefix("bytes ")?.split_once('-')?.0.parse().ok()
}
