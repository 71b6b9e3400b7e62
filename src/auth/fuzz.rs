//! Fuzz targets for users files and credentials.

use super::credentials::Credentials;
use super::password::{Key, Scheme, Stored};
use super::roster::Roster;

pub(crate) fn users(data: &[u8]) {
    if let Ok(roster) = Roster::read(data) {
        assert!(roster.find(b"*").is_none(), "everybody is nobody in particular");
        assert_eq!(roster.len() == 0, roster.decoy.is_none(), "whom a stranger is taken for");
    }
    let Ok(text) = std::str::from_utf8(data) else { return };
    if let Ok(stored) = Stored::read(text)
        && is_cheap(text)
    {
        let is_right = stored.is(data, &Key::new()).expect("there is memory for a small hash");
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
    let is_bcrypt = Stored::read(stored).is_ok_and(|it| it.scheme() == Some(Scheme::Bcrypt));
    let is_hashed = stored.starts_with('$');
    !is_hashed || is_bcrypt && stored[4..].starts_with("04") || stored.contains("$m=8,t=1,p=1$")
}
