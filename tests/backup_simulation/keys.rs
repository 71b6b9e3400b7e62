//! The encryption keys of the operator in the backup simulation. The nodes get only the public
//! keys. The operator replaces the keys from time to time, and keeps all secret keys for restores.

use std::fs;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use crate::common::encrypt::{self, Identities};

struct KeyPair {
    public: String,
    secret: String,
}

pub(super) struct Keyring {
    dir: PathBuf,
    /// The keys of each period between two changes, oldest first. Nothing is encrypted to the keys
    /// of the first period.
    periods: Vec<Vec<KeyPair>>,
}

impl Keyring {
    pub(super) fn new(dir: PathBuf) -> Self {
        let mut keyring = Self { dir, periods: Vec::new() };
        keyring.change(1);
        keyring
    }

    /// Replaces the recipients with `count` new ones. The first change turns encryption on.
    pub(super) fn change(&mut self, count: u64) {
        let keys = (0..count).map(|_| encrypt::generate(false));
        self.periods
            .push(keys.map(|key| KeyPair { public: key.public, secret: key.secret }).collect());
        write(&self.all(), &self.periods);
    }

    /// Returns the value of the configuration field `encrypt`, or `None` until encryption is turned
    /// on.
    pub(super) fn field(&self) -> Option<Value> {
        let keys = self.periods[1..].last()?.iter().map(|key| &key.public);
        Some(json!({ "recipients": keys.collect::<Vec<_>>() }))
    }

    /// Returns the path of the identity file with all secret keys.
    pub(super) fn all(&self) -> PathBuf {
        self.dir.join("all.key")
    }

    /// Writes an identity file that opens only the backups from before the period of the recipient
    /// `short_name`, and returns its path.
    pub(super) fn before(&self, short_name: &str) -> PathBuf {
        let has_recipient =
            |keys: &Vec<KeyPair>| keys.iter().any(|key| key.public.starts_with(short_name));
        let period =
            self.periods.iter().position(has_recipient).expect("the owner has made the key");
        let path = self.dir.join("old.key");
        write(&path, &self.periods[..period]);
        path
    }

    /// Returns the database in a stored backup, or `None` if the backup is damaged.
    pub(super) fn unpack(&self, stored: &[u8]) -> Option<Vec<u8>> {
        let (mut packed, mut database) = (Vec::new(), Vec::new());
        if encrypt::is_encrypted(stored) {
            let identities = Identities::read(&[self.all()]).expect("the keys are good");
            identities.open(stored).ok()?.read_to_end(&mut packed).ok()?;
        } else {
            packed.extend(stored);
        }
        flate2::read::MultiGzDecoder::new(&packed[..]).read_to_end(&mut database).ok()?;
        Some(database)
    }
}

/// Writes an identity file. The newest key comes first, because trying each key takes time.
fn write(path: &Path, periods: &[Vec<KeyPair>]) {
    let keys: Vec<&str> = periods.iter().rev().flatten().map(|key| key.secret.as_str()).collect();
    fs::write(path, keys.join("\n")).expect("it can be written");
}
