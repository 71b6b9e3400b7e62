//! Makes a restored cluster honour the certificate authorities (CAs) of the lost clusters before
//! it, so that their `ca.pem` and `client.conf` keep working.
//!
//! A restore puts their keys into the cluster state; see `recovery::cluster::carry::authority`. Each
//! node copies that record to a setup file, because certificates are also issued before a node has
//! started. It then reissues its certificates, which the listeners reload without a restart.

use serde_json::json;

use super::{AUTHORITY_KEY, CERTIFICATE, SetupDir, SetupError, owner_password};
use crate::common::auth::Users;
use crate::recovery::cluster::InheritedAuthorities;

const INHERITED: &str = "inherited.keys";

impl SetupDir {
    /// The keys under which this host's certificates are valid. The cluster's own is the last.
    pub(super) fn issuing_keys(&self) -> Result<Vec<String>, SetupError> {
        let own = self.read(AUTHORITY_KEY)?;
        // If the file is damaged, the running node writes it again.
        let stored = serde_json::from_str(&self.read(INHERITED).unwrap_or_default());
        let mut keys = InheritedAuthorities::keys_for(stored.unwrap_or_default(), &own);
        keys.push(own);
        Ok(keys)
    }

    /// Reissues this host's certificates under the `inherited` keys, and accepts the passwords that
    /// were derived from them.
    pub(super) fn inherit(
        &self,
        inherited: InheritedAuthorities,
        users: &Users,
    ) -> Result<(), SetupError> {
        self.write(INHERITED, &json!(inherited).to_string())?;
        let certificate = self.read(CERTIFICATE)?;
        let names = certificate.lines().next().and_then(|line| line.strip_prefix("# For "));
        self.certify(&Vec::from_iter(names.unwrap_or_default().split(' ').map(str::to_owned)))?;
        let keys = inherited.keys_for(&self.read(AUTHORITY_KEY)?);
        users.admit_former_owners(&Vec::from_iter(keys.iter().map(|key| owner_password(key))));
        Ok(())
    }
}
