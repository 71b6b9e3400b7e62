//! The client's connection settings: which nodes to contact, with which credentials and TLS
//! options.
//!
//! `ConnectionArguments` holds the options of one source. `ConnectionSettings` is the validated
//! result of merging all sources, in this order of precedence: command line, environment,
//! configuration file, defaults.

use std::path::PathBuf;
use std::time::Duration;

use super::address::{
    AddressSyntax, BadAddress, NodeAddress, PORT, PasswordScope, SOCKET, is_path, parse_host,
    parse_node, split,
};
use super::{password, sources};
use crate::client::command_line::values::read_duration;
use crate::client::failure::Failure;
use crate::client::terminal::Terminal;
use crate::common::tls::Trust;
use crate::common::util::advice::{Advice, absolute, advice};

/// The default host.
const HOST: &str = "127.0.0.1";

/// The default timeout of a whole request.
pub(super) const TIMEOUT: Duration = Duration::from_secs(30);

/// The options that every command takes.
#[derive(Clone, Debug, Default, clap::Args)]
#[command(next_help_heading = "Connection")]
#[group(id = "connection")]
pub(in crate::client) struct ConnectionArguments {
    /// The node's name, address or URL, with or without :PORT, or the path of a socket [default: 127.0.0.1]
    #[arg(short = 'H', long, global = true, value_name = "HOST", value_hint = clap::ValueHint::Hostname)]
    pub(super) host: Option<String>,
    /// The node's port [default: 4001]
    #[arg(short, long, global = true, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    pub(super) port: Option<u16>,
    /// http or https [default: http]
    #[arg(short, long, global = true, value_name = "SCHEME", hide_possible_values = true)]
    pub(super) scheme: Option<Scheme>,
    /// Prefix of all API paths [default: /]
    #[arg(short = 'P', long, global = true, value_name = "PATH")]
    pub(super) prefix: Option<String>,
    /// Other nodes to try if the first is unreachable
    #[arg(short, long, global = true, value_name = "HOST:PORT,...", value_delimiter = ',')]
    pub(super) alternatives: Vec<String>,
    /// The user; prompts on the terminal if no password is given
    #[arg(short, long, global = true, value_name = "USER[:PASSWORD]")]
    pub(super) user: Option<UserAndPassword>,
    /// Read the password from the first line of this file
    #[arg(long, global = true, value_name = "FILE", value_hint = clap::ValueHint::FilePath)]
    pub(in crate::client) password_file: Option<PathBuf>,
    /// Do not verify the server's certificate
    #[arg(short, long, global = true)]
    pub(super) insecure: bool,
    /// CA certificates (PEM) for verifying servers [default: the system's]
    #[arg(short, long, global = true, value_name = "FILE", value_hint = clap::ValueHint::FilePath)]
    pub(super) ca_cert: Option<PathBuf>,
    /// The client certificate (PEM)
    #[arg(short = 'd', long, global = true, value_name = "FILE", value_hint = clap::ValueHint::FilePath)]
    pub(super) client_cert: Option<PathBuf>,
    /// The private key of the client certificate (PEM)
    #[arg(short = 'k', long, global = true, value_name = "FILE", value_hint = clap::ValueHint::FilePath)]
    pub(super) client_key: Option<PathBuf>,
    /// Request timeout; does not limit database transfers or streaming rows [default: 30s]
    #[arg(short = 't', long, global = true, value_name = "DURATION", value_parser = read_duration)]
    pub(super) http_timeout: Option<Duration>,
    /// A secret key file for decrypting backups; may be repeated
    #[arg(long, global = true, value_name = "FILE", value_hint = clap::ValueHint::FilePath)]
    pub(super) identity: Vec<PathBuf>,
}

/// `name` or `name:password`. `Debug` hides the password.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("User({name:?}, ..)")]
pub(super) struct UserAndPassword {
    pub(super) name: String,
    pub(super) password: Option<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub(in crate::client) enum Scheme {
    #[default]
    Http,
    Https,
}

/// Where to connect and how.
#[derive(Clone)]
pub(in crate::client) struct ConnectionSettings {
    /// `host:port` of each node, with IPv6 addresses in brackets, in the order in which they are
    /// tried. Never empty.
    pub(in crate::client) nodes: Vec<String>,
    /// The path of the Unix socket that the placeholder node [`SOCKET`] represents.
    pub(in crate::client) socket: Option<PathBuf>,
    pub(in crate::client) scheme: Scheme,
    /// The prefix of all API paths. Begins and ends with a slash.
    pub(in crate::client) prefix: String,
    /// The user's name and password. Requests must obtain them from [`Self::user_for`].
    pub(in crate::client) user: Option<(String, String)>,
    pub(in crate::client) password_file: Option<PathBuf>,
    pub(in crate::client) password_scope: PasswordScope,
    /// The TLS options: which servers to trust, and the client's own certificate.
    pub(in crate::client) trust: Trust,
    /// The files of the secret keys for encrypted backups.
    pub(in crate::client) identity_files: Vec<PathBuf>,
    /// Timeout of a whole request. [`Duration::MAX`] disables it.
    pub(in crate::client) timeout: Duration,
    /// Receives failover messages.
    pub(in crate::client) terminal: Terminal,
    /// The options that a suggested command needs in order to reach the same cluster.
    pub(in crate::client) given_options: Advice,
    /// `given_options` without the user and the password file, for a command that another user must
    /// run.
    pub(in crate::client) cluster_options: Advice,
}

impl Scheme {
    pub(in crate::client) fn name(self) -> &'static str {
        match self {
            Scheme::Http => "http",
            Scheme::Https => "https",
        }
    }
}

impl From<String> for UserAndPassword {
    /// Splits at the first colon, because a password may contain colons but a name cannot.
    fn from(text: String) -> UserAndPassword {
        let (name, password) = text.split_once(':').unzip();
        UserAndPassword {
            name: name.unwrap_or(&text).to_owned(),
            password: password.map(str::to_owned),
        }
    }
}

impl ConnectionArguments {
    /// Turns `-H [SCHEME://]HOST:PORT` into `-s SCHEME -H HOST -p PORT`.
    pub(super) fn split_host(mut self) -> Result<ConnectionArguments, BadAddress> {
        if let Some(url) = self.host.as_deref().filter(|host| host.contains('/') && !is_path(host))
        {
            let NodeAddress { scheme, host, port } =
                NodeAddress::parse(url, AddressSyntax::UrlOrHost)?;
            if scheme.zip(self.scheme).is_some_and(|(in_url, flag)| in_url != flag) {
                return Err(BadAddress::TwoSchemes);
            }
            self.scheme = scheme.or(self.scheme);
            self.host = Some(format!("{host}:{}", port.or(self.port).unwrap_or(PORT)));
        }
        if let Some((host, Some(port))) = self.host.as_deref().and_then(split) {
            if self.port.is_some_and(|other| other != port) {
                return Err(BadAddress::TwoPorts);
            }
            (self.host, self.port) = (Some(host.to_owned()), Some(port));
        }
        Ok(self)
    }

    /// Fills unset options from `weaker`, a source with lower precedence.
    pub(super) fn or(self, weaker: ConnectionArguments) -> ConnectionArguments {
        let (mut this, mut weaker) = (self, weaker);
        if this.host.is_some() || this.port.is_some() {
            // The weaker source's alternatives may belong to another cluster.
            weaker.alternatives.clear();
        }
        if this.has_password() {
            weaker.password_file = None;
        } else if this.user.as_ref().is_some_and(|user| weaker.has_password_for(user)) {
            this.user = None;
        }
        if this.client_cert.is_some() || this.client_key.is_some() {
            (weaker.client_cert, weaker.client_key) = (None, None);
        }
        let is_listed = !this.alternatives.is_empty();
        ConnectionArguments {
            host: this.host.or(weaker.host),
            port: this.port.or(weaker.port),
            scheme: this.scheme.or(weaker.scheme),
            prefix: this.prefix.or(weaker.prefix),
            alternatives: if is_listed { this.alternatives } else { weaker.alternatives },
            user: this.user.or(weaker.user),
            password_file: this.password_file.or(weaker.password_file),
            insecure: this.insecure || weaker.insecure,
            ca_cert: this.ca_cert.or(weaker.ca_cert),
            client_cert: this.client_cert.or(weaker.client_cert),
            client_key: this.client_key.or(weaker.client_key),
            http_timeout: this.http_timeout.or(weaker.http_timeout),
            identity: if this.identity.is_empty() { weaker.identity } else { this.identity },
        }
    }

    pub(super) fn has_password(&self) -> bool {
        self.user.as_ref().is_some_and(|user| user.password.is_some())
    }

    /// Whether these options hold the password of `user`.
    fn has_password_for(&self, user: &UserAndPassword) -> bool {
        self.has_password() && self.user.as_ref().is_some_and(|known| known.name == user.name)
    }

    /// Fills in the default host and, unless the host is a Unix socket, the default port and
    /// scheme.
    fn with_whole_address(mut self) -> Self {
        if !is_path(self.host.get_or_insert_with(|| HOST.to_owned())) {
            self.port.get_or_insert(PORT);
            self.scheme.get_or_insert_default();
        }
        self
    }

    /// Formats the options that identify the cluster and the user, for use in a suggested command.
    /// A password is never included.
    fn to_advice(&self) -> Advice {
        let alternatives = self.alternatives.iter().map(|node| advice!("-a {}", node));
        let options = [
            self.host.as_ref().map(|host| advice!("-H {}", host)),
            self.port.map(|port| advice!("-p {}", port)),
            self.scheme.map(|scheme| advice!("-s {}", scheme.name())),
            self.prefix.as_ref().map(|prefix| advice!("-P {}", prefix)),
            self.user.as_ref().map(|user| advice!("-u {}", user.name)),
            self.password_file.as_ref().map(|file| advice!("--password-file {}", absolute(file))),
            self.insecure.then(|| advice!("-i")),
            self.ca_cert.as_ref().map(|file| advice!("-c {}", absolute(file))),
            self.client_cert.as_ref().map(|file| advice!("-d {}", absolute(file))),
            self.client_key.as_ref().map(|file| advice!("-k {}", absolute(file))),
        ];
        Advice::default().and(options.into_iter().flatten()).and(alternatives)
    }
}

impl ConnectionSettings {
    /// Merges and validates the command line, the environment and the configuration file.
    pub(in crate::client) fn from(
        given: &ConnectionArguments,
        terminal: Terminal,
    ) -> Result<ConnectionSettings, Failure> {
        let mut repeated = given.clone();
        let (given, password_scope) = sources::complete(given.clone(), terminal)?;
        // Spell out an address that came from the environment. A user who reads a suggested command
        // in cron's mail does not have the crontab's variables.
        if repeated.host.is_none() && sources::has_node_variable() {
            repeated = given.clone().with_whole_address();
        }
        let host = given.host.as_deref().unwrap_or(HOST);
        let socket =
            is_path(host).then(|| crate::client::protect::control::socket_for(host.as_ref()));
        let (node, password_scope) = match parse_host(host) {
            // `sources` has already dropped any password that is not meant for this socket.
            _ if socket.is_some() => (SOCKET.to_owned(), PasswordScope::Any),
            Ok(host) => (format!("{host}:{}", given.port.unwrap_or(PORT)), password_scope),
            Err(error) => return Err(Failure::usage(error.to_string())),
        };
        let mut nodes = vec![node];
        for text in &given.alternatives {
            let node = parse_node(text).map_err(|error| Failure::usage(format!("-a: {error}")))?;
            if !nodes.contains(&node) {
                nodes.push(node);
            }
        }
        let identity = match (given.client_cert, given.client_key) {
            (Some(_), None) => Err(Failure::usage("-d needs the certificate's key, -k FILE")),
            (None, Some(_)) => Err(Failure::usage("-k needs the key's certificate, -d FILE")),
            (certificate, key) => Ok(certificate.zip(key)),
        }?;
        let authorities = given.ca_cert;
        Ok(ConnectionSettings {
            nodes,
            socket,
            scheme: given.scheme.unwrap_or_default(),
            prefix: normalise_prefix(given.prefix.as_deref().unwrap_or_default())?,
            user: password::complete(given.user, given.password_file.as_deref())?,
            password_file: given.password_file,
            password_scope,
            trust: Trust { trusts_any: given.insecure, authorities, identity, server_name: None },
            identity_files: given.identity,
            timeout: match given.http_timeout {
                None => TIMEOUT,
                Some(Duration::ZERO) => Duration::MAX,
                Some(time) => time,
            },
            terminal,
            given_options: repeated.to_advice(),
            cluster_options: ConnectionArguments { user: None, password_file: None, ..repeated }
                .to_advice(),
        })
    }

    /// Appends the connection options to a suggested command, so that it reaches this cluster and
    /// not the default one.
    pub(in crate::client) fn with_connection_options(&self, command: Advice) -> Advice {
        command.and([self.given_options.clone()])
    }

    /// Like `with_connection_options`, for a message from the server that ends with a command.
    pub(in crate::client) fn aim_sentence(&self, sentence: &str) -> String {
        format!("{sentence} {}", self.given_options).trim_end().to_owned()
    }

    /// Reads the password file again, and returns whether the password has changed.
    pub(super) fn renew_password(&mut self) -> bool {
        let (Some((_, old)), Some(path)) = (&mut self.user, &self.password_file) else {
            return false;
        };
        password::read_again(path).filter(|new| new != old).map(|new| *old = new).is_some()
    }

    /// The name and password, if they may be sent to the node at `host:port`.
    pub(in crate::client) fn user_for(&self, node: &str) -> Option<&(String, String)> {
        let (host, _) = node.rsplit_once(':')?;
        if self.password_scope.contains(host) { self.user.as_ref() } else { None }
    }
}

/// Normalises a path prefix to begin and end with a slash.
fn normalise_prefix(text: &str) -> Result<String, Failure> {
    let is_path = |c: char| c.is_ascii_graphic() && !matches!(c, '?' | '#' | '"' | '<' | '>');
    if !text.chars().all(is_path) {
        return Err(Failure::usage(format!("-P: {text} is not a URL path")));
    }
    let inner = text.trim_matches('/');
    Ok(if inner.is_empty() { "/".to_owned() } else { format!("/{inner}/") })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_colon_ends_the_name_and_debug_hides_the_password() {
        let user = UserAndPassword::from("me:a:b".to_owned());
        assert_eq!((user.name.as_str(), user.password.as_deref()), ("me", Some("a:b")));
        assert!(!format!("{user:?}").contains("a:b"));
        assert_eq!(UserAndPassword::from("me".to_owned()).password, None);
        assert_eq!(UserAndPassword::from("me:".to_owned()).password.as_deref(), Some(""));
    }

    #[test]
    fn an_explicit_host_drops_the_alternatives_of_a_weaker_source() {
        let weak = ConnectionArguments {
            host: Some("a".to_owned()),
            alternatives: vec!["b:1".to_owned()],
            ..ConnectionArguments::default()
        };
        let explicit =
            ConnectionArguments { host: Some("c".to_owned()), ..ConnectionArguments::default() };
        assert!(explicit.or(weak.clone()).alternatives.is_empty());
        assert_eq!(ConnectionArguments::default().or(weak).alternatives, ["b:1"]);
    }

    #[test]
    fn prefixes_begin_and_end_with_a_slash() {
        for (text, expected) in [("", "/"), ("/", "/"), ("a", "/a/"), ("/a/b/", "/a/b/")] {
            assert_eq!(normalise_prefix(text).unwrap(), expected);
        }
        assert!(normalise_prefix("a b").is_err() && normalise_prefix("a?b").is_err());
    }
}
