//! Parses `host:port` without resolving the host.
//!
//! The `url` crate refuses an empty host, and a name whose last label is a number, such as
//! `node.1`.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

/// A host, which may be empty (every interface) or an IPv6 address, and a port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    /// A name or an IP address, without brackets.
    pub host: String,
    /// 0 lets the system choose when it is bound.
    pub port: u16,
}

/// Why an address is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidAddress {
    /// It does not split into one host and one port.
    #[error("not of the form host:port")]
    Shape,
    /// The port is not a number from 0 to 65535.
    #[error("the port is not a number up to 65535")]
    Port,
}

impl Address {
    /// Whether the host is a wildcard IP address, which other machines cannot connect to.
    pub fn is_unspecified(&self) -> bool {
        self.host.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified())
    }

    /// Whether the host stands for every interface.
    pub(crate) fn is_wildcard(&self) -> bool {
        self.is_unspecified() || self.host.is_empty()
    }

    /// Whether the host is `localhost` or a loopback IP address.
    pub fn is_loopback(&self) -> bool {
        let ip = self.host.parse::<IpAddr>();
        ip.map_or(self.host == "localhost", |ip| ip.to_canonical().is_loopback())
    }
}

impl FromStr for Address {
    type Err = InvalidAddress;

    fn from_str(text: &str) -> Result<Address, InvalidAddress> {
        let (host, port) = text.rsplit_once(':').ok_or(InvalidAddress::Shape)?;
        let host = match host.strip_prefix('[') {
            Some(inside) => inside.strip_suffix(']').ok_or(InvalidAddress::Shape)?,
            None if host.contains(':') => return Err(InvalidAddress::Shape),
            None => host,
        };
        let is_invalid = |c: char| matches!(c, '[' | ']' | '/' | '@') || c.is_whitespace();
        if host.contains(is_invalid) {
            return Err(InvalidAddress::Shape);
        }
        if port.is_empty() || !port.bytes().all(|byte| byte.is_ascii_digit()) {
            return Err(InvalidAddress::Port);
        }
        let port = port.parse().map_err(|_| InvalidAddress::Port)?;
        Ok(Address { host: host.to_owned(), port })
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_read_and_printed_back() {
        for text in ["localhost:4001", ":4001", "0.0.0.0:0", "[::1]:65535", "[fe80::1%eth0]:80"] {
            let address: Address = text.parse().unwrap();
            assert_eq!(address.to_string(), text, "as given");
        }
    }

    #[test]
    fn invalid_addresses_are_rejected() {
        let table: &[(&str, InvalidAddress)] = &[
            ("", InvalidAddress::Shape),
            ("localhost", InvalidAddress::Shape),
            ("::1:4001", InvalidAddress::Shape),
            ("[::1:4001", InvalidAddress::Shape),
            ("a[::1]:4001", InvalidAddress::Shape),
            ("a b:4001", InvalidAddress::Shape),
            ("http://localhost:4001", InvalidAddress::Shape),
            ("localhost:", InvalidAddress::Port),
            ("localhost:http", InvalidAddress::Port),
            ("localhost:65536", InvalidAddress::Port),
            ("localhost:+1", InvalidAddress::Port),
        ];
        for (text, expected) in table {
            assert_eq!(text.parse::<Address>(), Err(*expected), "{text:?}");
        }
    }

    #[test]
    fn only_this_machines_own_addresses_are_loopback() {
        for (text, expected) in [
            ("localhost:1", true),
            ("127.1.2.3:1", true),
            ("[::1]:1", true),
            (":1", false),
            ("0.0.0.0:1", false),
            ("db.example:1", false),
        ] {
            let address: Address = text.parse().unwrap();
            assert_eq!(address.is_loopback(), expected, "{text}");
        }
    }

    #[test]
    fn only_wildcards_are_unspecified() {
        for (text, expected) in
            [("0.0.0.0:1", true), ("[::]:1", true), (":1", false), ("127.0.0.1:1", false)]
        {
            let address: Address = text.parse().unwrap();
            assert_eq!(address.is_unspecified(), expected, "{text}");
        }
    }

    #[test]
    fn a_name_may_end_in_a_number() {
        assert_eq!("node.1:4002".parse(), Ok(Address { host: "node.1".to_owned(), port: 4002 }));
    }
}
