//! The names of objects.
//!
//! A *key* is the full name of an object. A *name* is relative to the folder of the copies.

#[derive(Clone, Debug)]
pub(in crate::places) struct Keys {
    /// How messages name the bucket, such as `s3://bucket`.
    pub(in crate::places) bucket: String,
    /// The configured key of the copy.
    pub(in crate::places) path: String,
}

impl Keys {
    /// The name of copies, without the timestamp prefix.
    pub(in crate::places) fn name(&self) -> &str {
        self.path.rsplit_once('/').map_or(&self.path, |(_, name)| name)
    }

    pub(in crate::places) fn key(&self, name: &str) -> String {
        match self.path.rsplit_once('/') {
            Some((folder, _)) => format!("{folder}/{name}"),
            None => name.to_owned(),
        }
    }

    /// How messages name an object, such as `s3://bucket/key`.
    pub(in crate::places) fn locate(&self, key: &str) -> String {
        format!("{}/{key}", self.bucket)
    }

    /// The key of a name, and the prefix of error messages about it.
    pub(in crate::places) fn request(&self, what: &str, name: &str) -> (String, String) {
        let key = self.key(name);
        let asked = self.asked(what, &key);
        (key, asked)
    }

    /// The prefix of error messages, such as "cannot store s3://bucket/key".
    pub(in crate::places) fn asked(&self, what: &str, key: &str) -> String {
        format!("cannot {what} {}", self.locate(key))
    }
}
