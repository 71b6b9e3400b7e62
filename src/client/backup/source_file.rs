//! Decides whether the file of `backup --in` still has the database of the previous backup.
//!
//! It does not if it is another file, if a counter in its header has fallen, or if a sample of the
//! earlier rows shows that it was emptied or overwritten in place.
//!
//! The sidecar has that sample, and is readable even if the backup is encrypted. Hashes would
//! confirm a guessed value, so the sample is sealed with a key that the next run can derive again
//! and that the directory of the backups does not hold. It depends on the inode and the exact birth
//! time of the file, and on the complete public keys of the recipients.

use std::time::UNIX_EPOCH;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD as BASE64;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use serde_json::json;
use sha2::{Digest as _, Sha256};

use crate::client::input::file_copy::FileCopy;
use crate::common::encrypt::Recipients;
use crate::common::os::{self, fs};
use crate::common::util::hex;
use crate::engine::compare;
use crate::engine::compare::sample::{RowSample, SampleSize, Survival};
use crate::engine::compare::schema::FileSchema;
use crate::recovery::restore::format::sidecar::{Sidecar, SourceFile};

/// Keeps a sidecar well below its limit.
const SAMPLE_SIZE: SampleSize = SampleSize { tables: 8, rows: 24, values: 6 };

/// The file as it is now.
pub(super) struct SourceState<'s> {
    /// `None` if our SQLite cannot read the schema, so that only the header can be compared.
    schema: Option<FileSchema>,
    sample: RowSample,
    /// The inode and the birth time.
    identity: (u64, u32),
    change_counter: u32,
    schema_version: i64,
    recipients: Option<&'s Recipients>,
}

impl<'s> SourceState<'s> {
    pub(super) fn read(
        FileCopy { pages, record, .. }: &FileCopy,
        recipients: Option<&'s Recipients>,
    ) -> Self {
        let schema = compare::open(pages.path()).ok();
        let born = fs::metadata(&record.path).and_then(|file| file.created()).ok();
        let born = born.and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        let version = schema.as_ref().and_then(|own| own.number("PRAGMA schema_version").ok());
        Self {
            sample: schema.as_ref().map_or_default(|schema| RowSample::take(schema, SAMPLE_SIZE)),
            schema,
            identity: (record.identity, born.unwrap_or_default().subsec_nanos()),
            change_counter: record.counter().unwrap_or(0),
            schema_version: version.unwrap_or(0),
            recipients,
        }
    }

    pub(super) fn to_record(&self) -> SourceFile {
        let (salt, mut sample) = (os::random_name(), json!(self.sample).to_string().into_bytes());
        let (key, nonce) = self.key(&salt);
        key.seal_in_place_append_tag(nonce, Aad::empty(), &mut sample).expect("a sample is short");
        SourceFile {
            identity: self.identity_hash(&salt),
            salt,
            change_counter: self.change_counter,
            schema_version: self.schema_version,
            sample: BASE64.encode(sample),
        }
    }

    /// Whether this is the file of the backup `last`, which has neither gone back nor lost its rows.
    pub(super) fn continues(&self, last: &Sidecar) -> bool {
        let Some(then) = &last.facts.source_file else { return false };
        // Other recipients give another key, so the earlier sample cannot be read.
        let has_other_key =
            || last.recipients() != self.recipients.map_or_default(Recipients::short_names);
        then.identity == self.identity_hash(&then.salt)
            && self.change_counter.wrapping_sub(then.change_counter).cast_signed() >= 0
            && self.schema_version >= then.schema_version
            && self.unseal(then).map_or_else(has_other_key, |sample| self.has_rows_of(&sample))
    }

    fn has_rows_of(&self, earlier: &RowSample) -> bool {
        let Some(schema) = self.schema.as_ref().filter(|_| !self.sample.is_empty()) else {
            return earlier.is_empty();
        };
        let tables = earlier.find_in(schema);
        let rows: Survival = tables.iter().map(|(_, rows)| *rows).sum();
        // The seed tables that all tenants share may outweigh the table that tells them apart.
        !rows.is_lost()
            && !rows.has_gone_back()
            && !tables.iter().any(|(_, rows)| rows.is_refilled())
    }

    fn unseal(&self, record: &SourceFile) -> Option<RowSample> {
        let (mut sealed, (key, nonce)) =
            (BASE64.decode(&record.sample).ok()?, self.key(&record.salt));
        serde_json::from_slice(key.open_in_place(nonce, Aad::empty(), &mut sealed).ok()?).ok()
    }

    fn identity_hash(&self, salt: &str) -> String {
        hex::encode(&Sha256::digest(json!([salt, self.identity]).to_string())[..size_of::<u64>()])
    }

    /// Each salt gives a new key, so the nonce can be constant.
    fn key(&self, salt: &str) -> (LessSafeKey, Nonce) {
        let recipients = self.recipients.map_or_default(Recipients::public_keys);
        let key = Sha256::digest(json!([salt, self.identity, recipients]).to_string());
        let key = UnboundKey::new(&CHACHA20_POLY1305, &key[..]).expect("both have 256 bits");
        (LessSafeKey::new(key), Nonce::assume_unique_for_key([0; NONCE_LEN]))
    }
}
