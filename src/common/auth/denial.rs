//! Reports why a request got the status 401, in a response header that older clients ignore.
//!
//! Only a caller with the correct password learns anything about a user. An unknown name and a
//! wrong password produce the same value.

use super::permission::{Needed, Permissions};

/// The reason for a refusal.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Denial {
    /// The name or the password is missing or wrong.
    Login,
    /// The password is correct, but permissions are missing. Both fields are comma-separated lists
    /// of permission names.
    Permission { missing: String, has: String },
}

impl Denial {
    /// The header's name. Its value is `login`, or has the form `lacks=backup; has=execute,query`.
    pub(crate) const HEADER: &str = "X-QUORLITE-DENIED";

    pub(super) fn for_permissions(
        granted: Permissions,
        everybody: Permissions,
        needed: Needed<'_>,
    ) -> Self {
        let missing = granted.union(everybody).missing_for(needed).join(",");
        Self::Permission { missing, has: granted.names().join(",") }
    }

    pub(crate) fn to_header(&self) -> String {
        match self {
            Self::Login => "login".to_owned(),
            Self::Permission { missing: lacks, has } => format!("lacks={lacks}; has={has}"),
        }
    }

    pub(crate) fn from_header(value: &str) -> Option<Self> {
        if value == "login" {
            return Some(Self::Login);
        }
        let field = |name: &str| value.split(';').find_map(|part| part.trim().strip_prefix(name));
        Some(Self::Permission { missing: field("lacks=")?.into(), has: field("has=")?.into() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::auth::Permission::{Backup, Execute, Query, Status};
    use crate::common::auth::{KILL, OWN_WORK, PROMOTE, SETTINGS, SETTINGS_OR_BACKUP};

    #[test]
    fn denial_lists_the_narrowest_missing_permission() {
        let [granted, everybody] =
            ["ui", "execute"].map(|name| Permissions::from_name(name).unwrap());
        for (needed, missing) in [
            (Needed::All(&[Query, Execute, Backup]), "query,backup"),
            (SETTINGS, "settings"),
            (SETTINGS_OR_BACKUP, "backup"),
            (PROMOTE, "promote"),
            (KILL, "kill"),
            (OWN_WORK, "kill"),
            (Needed::OneOf(&[Backup, Status]), "status"),
        ] {
            let denial = Denial::for_permissions(granted, everybody, needed);
            assert_eq!(denial.to_header(), format!("lacks={missing}; has=ui"));
            assert_eq!(Denial::from_header(&denial.to_header()), Some(denial));
        }
    }
}
