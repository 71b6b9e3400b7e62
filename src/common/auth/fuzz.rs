//! Fuzz targets for users files and credentials.

use super::credentials::Credentials;
use super::password::{DigestKey, Scheme, StoredPassword};
use super::users_file::UsersFile;

pub(crate) fn users(data: &[u8]) {
    if let Ok(users_file) = UsersFile::read(data) {
        assert!(users_file.find(b"*").is_none(), "everybody is nobody in particular");
        assert_eq!(
            users_file.len() == 0,
            users_file.decoy.is_none(),
            "whom a stranger is taken for"
        );
    }
    let Ok(text) = std::str::from_utf8(data) else { return };
    if let Ok(stored) = StoredPassword::read(text)
        && is_cheap(text)
    {
        let is_right =
            stored.verify(data, &DigestKey::new()).expect("there is memory for a small hash");
        assert_eq!(is_right, stored.scheme().is_none(), "a password is itself, and no hash");
    }
    let Credentials::Basic { name, password } = Credentials::read(std::iter::once(text)) else {
        return;
    };
    if let (Ok(name), Ok(text)) = (std::str::from_utf8(&name), std::str::from_utf8(&password)) {
        let again = Credentials::read(std::iter::once(Credentials::header(name, text).as_str()));
        let given = Credentials::Basic { name: name.into(), password: password.clone() };
        assert!(again == given, "as a client writes it");
    }
}

/// Whether verifying this password is fast enough for fuzzing.
fn is_cheap(stored: &str) -> bool {
    let is_bcrypt = StoredPassword::read(stored)
        .is_ok_and(|password| password.scheme() == Some(Scheme::Bcrypt));
    let is_hashed = stored.starts_with('$');
    !is_hashed || is_bcrypt && stored[4..].starts_with("04") || stored.contains("$m=8,t=1,p=1$")
}
