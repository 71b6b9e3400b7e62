//! Parses the `Authorization` header: Basic (RFC 7617), Bearer (RFC 6750), or our own scheme
//! Voucher.
//!
//! The name and the password are bytes, because clients may send invalid UTF-8. Such a name matches
//! no user. The name ends at the first colon. A bearer token is represented as a password without a
//! name.
//!
//! A node sends a *voucher* to assert that a client of its Unix socket is a certain user. In place
//! of the password, a voucher has a proof that is derived from that user's entry in the users file,
//! so a leader with the same entry can verify it. A voucher is represented by a name that ends in a
//! colon.

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

/// The credentials of a request.
#[derive(Clone, PartialEq, Eq)]
pub enum Credentials {
    /// No `Authorization` header.
    None,
    /// Another scheme, several headers, invalid base64 or no colon.
    Malformed,
    /// A user name and an unverified password.
    Basic {
        /// The user's name.
        name: Vec<u8>,
        /// The password.
        password: Vec<u8>,
    },
}

impl Credentials {
    /// Parses the values of a request's `Authorization` headers.
    pub fn read<'v>(mut values: impl Iterator<Item = &'v str>) -> Self {
        let Some(value) = values.next() else { return Self::None };
        if values.next().is_some() {
            return Self::Malformed;
        }
        let (scheme, token) = value.trim().split_once(' ').unwrap_or((value.trim(), ""));
        match (scheme.to_ascii_lowercase().as_str(), token.trim_start()) {
            // libSQL's Rust client sends this when it has no token.
            ("bearer", "") => Self::None,
            // The base64 of `:`, from a client whose user and password are left empty.
            ("basic", "Og==") => Self::None,
            ("bearer", token) => Self::Basic { name: Vec::new(), password: token.into() },
            ("basic", token) => Self::decode(token.as_bytes()),
            ("voucher", token) => match Self::decode(token.as_bytes()) {
                Self::Basic { name, password } => {
                    Self::Basic { name: [&name, &b":"[..]].concat(), password }
                }
                other => other,
            },
            _ => Self::Malformed,
        }
    }

    /// Returns the user name and the proof if this is a voucher. The trailing colon identifies a
    /// voucher, because no other parsed name can contain a colon.
    pub(super) fn voucher(&self) -> Option<(&[u8], &[u8])> {
        let Self::Basic { name, password } = self else { return None };
        Some((name.strip_suffix(b":")?, password))
    }

    /// Whether a header value is a voucher, which only a node may create.
    pub(crate) fn is_voucher(value: &str) -> bool {
        value.trim().get(..7).is_some_and(|scheme| scheme.eq_ignore_ascii_case("voucher"))
    }

    fn decode(base64: &[u8]) -> Self {
        STANDARD.decode(base64).map_or(Self::Malformed, |bytes| Self::split(&bytes))
    }

    fn split(bytes: &[u8]) -> Self {
        let Some(colon) = memchr::memchr(b':', bytes) else { return Self::Malformed };
        Self::Basic { name: bytes[..colon].to_vec(), password: bytes[colon + 1..].to_vec() }
    }

    /// The bearer token, if that is what the request has.
    pub(super) fn token(&self) -> Option<&[u8]> {
        match self {
            Self::Basic { name, password } if name.is_empty() => Some(password),
            _ => None,
        }
    }

    /// Parses a bearer token that contains a login: `user:password`, or the base64 of that.
    pub(super) fn from_token(token: &[u8]) -> Self {
        if token.contains(&b':') { Self::split(token) } else { Self::decode(token) }
    }

    /// Builds an `Authorization` header value.
    pub fn header(name: &str, password: &str) -> String {
        format!("Basic {}", STANDARD.encode(format!("{name}:{password}")))
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::None => "None",
            Self::Malformed => "Malformed",
            Self::Basic { .. } => "Basic(..)",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_a_single_basic_or_bearer_header() {
        let basic = |name: &[u8], password: &[u8]| Credentials::Basic {
            name: name.to_vec(),
            password: password.to_vec(),
        };
        let read = |values: &[&str]| Credentials::read(values.iter().copied());
        assert_eq!(read(&[]), Credentials::None);
        // Examples from RFC 7617, sections 2 and 2.1. The scheme is case-insensitive.
        let aladdin = basic(b"Aladdin", b"open sesame");
        assert_eq!(read(&["Basic QWxhZGRpbjpvcGVuIHNlc2FtZQ=="]), aladdin);
        assert_eq!(read(&[" bAsIc   QWxhZGRpbjpvcGVuIHNlc2FtZQ== "]), aladdin);
        assert_eq!(read(&["Basic dGVzdDoxMjPCow=="]), basic(b"test", "123\u{a3}".as_bytes()));
        assert_eq!(read(&["Basic OmE6Yg=="]), basic(b"", b"a:b"), "the first colon counts");
        assert_eq!(read(&["Basic /zr+"]), basic(b"\xff", b"\xfe"));
        assert_eq!(read(&[&Credentials::header("a", "b:c")]), basic(b"a", b"b:c"));
        for wrong in ["", "Basic", "Basic ", "Digest QTpi", "Basic QTpi!", "Basic QTp", "BasicQTpi"]
        {
            assert_eq!(read(&[wrong]), Credentials::Malformed, "{wrong}");
        }
        assert_eq!(read(&["Bearer "]), Credentials::None);
        assert_eq!(read(&[&Credentials::header("", "")]), Credentials::None);
        assert_eq!(read(&["bearer QTpi"]).token(), Some(&b"QTpi"[..]));
        assert_eq!(
            [&b"QTpi"[..], b"A:b"].map(Credentials::from_token),
            [basic(b"A", b"b"), basic(b"A", b"b")]
        );
        assert_eq!(read(&["Basic bm9jb2xvbg=="]), Credentials::Malformed, "no colon");
        assert_eq!(read(&["Basic QTpi", "Basic QTpi"]), Credentials::Malformed, "two of them");
        assert_eq!(format!("{aladdin:?}"), "Basic(..)");
    }
}
