//! Why `init` or `join` fails. No message holds a token or a part of one.

use std::io;
use std::path::PathBuf;

use crate::config::Failure;
use crate::{node, tls};

#[derive(Debug, thiserror::Error)]
pub(in crate::server) enum SetupError {
    #[error("{}", .0.text.trim_end())]
    Flags(Failure),
    #[error(
        "{0} is not for init and join, which arrange users, certificates and joining themselves. \
         To change those, edit the files in DIR/setup afterwards"
    )]
    Reserved(String),
    #[error("a value of {0} has a line break, so it cannot be remembered: give it at each start")]
    Lines(String),
    #[error(
        "the token is cut or mistyped: copy all of the line that quorlited init prints, or give a \
         file that holds it"
    )]
    Garbled,
    #[error("the token is from a newer release: upgrade this box")]
    Newer,
    #[error("cannot read the file of the token: {0}")]
    TokenFile(io::Error),
    #[error("this box has no network address yet: connect it, or give -http-addr and -raft-addr")]
    NoAddress,
    #[error(
        "{0} holds data, and joining would replace it. To keep it, run quorlited init on it and \
         let the other boxes join. To join anyway, stop the node and run quorlited forget {0}, \
         which moves the data aside"
    )]
    HasData(PathBuf),
    #[error(
        "{0} belongs to a cluster of several nodes that init has not made, and this node would \
         lose contact with them. To secure that cluster, see: quorlited help users"
    )]
    HasPeers(PathBuf),
    #[error(
        "{0} is set up for another cluster than the token's. To leave that cluster, stop the node, \
         run quorlited forget {0} if it has ever started, and rename {0}/setup"
    )]
    OtherCluster(PathBuf),
    #[error(
        "no member has admitted this box, and nothing was changed:\n{0}\nquorlited init DIR on a \
         running member prints the present token"
    )]
    NotAdmitted(String),
    #[error("it does not answer ({0}): is its node running?")]
    Silent(ureq::Error),
    #[error("it is not a member of the token's cluster, and was told no secret")]
    Stranger,
    /// The words of a member.
    #[error("{0}")]
    Refused(String),
    #[error("the token is wrong, or was replaced")]
    WrongSecret,
    #[error(
        "only {0} of {1} voters answer, and a majority must confirm the token: start the others"
    )]
    NoMajority(usize, usize),
    #[error("the token was not replaced on a majority; the node on this box says: {0}")]
    NotReplaced(Box<SetupError>),
    #[error("only a running node can replace the token: start the one in {0}")]
    NotRunning(PathBuf),
    #[error(
        "{0} is set up, but its running node does not serve with the set-up yet. Read its log, \
         and restart it (systemctl restart quorlite). The reason: {1}"
    )]
    NotTakenUp(PathBuf, Box<SetupError>),
    #[error("it runs with other flags than the remembered ones")]
    OldFlags,
    #[error(
        "the node in {0} could not start with the new flags, so they are not remembered. Its log \
         says why. If it has stopped, start it again (systemctl restart quorlite)"
    )]
    FlagsTakenBack(PathBuf),
    #[error("a node could not start with these flags, so nothing was changed: {0}")]
    NoStart(String),
    #[error("{0} is not set up, so it has no token to replace: is the name right?")]
    NotSetUp(PathBuf),
    #[error("{0}: run this with sudo, and give all files to the node's user: chown -R USER: DIR")]
    Denied(io::Error),
    #[error("it has not joined the others; can they reach its -raft-addr?")]
    Alone,
    #[error("this node has the id {0}, and an id never changes: leave -node-id out")]
    OtherId(String),
    #[error(transparent)]
    Node(#[from] node::StartError),
    #[error("{0} is damaged: copy it from another member")]
    Damaged(PathBuf),
    #[error(transparent)]
    Certificate(#[from] tls::CannotIssue),
    #[error(transparent)]
    Tls(#[from] tls::Unusable),
    #[error(transparent)]
    Io(io::Error),
}

impl From<io::Error> for SetupError {
    fn from(error: io::Error) -> Self {
        let is_denied = error.kind() == io::ErrorKind::PermissionDenied;
        if is_denied { Self::Denied(error) } else { Self::Io(error) }
    }
}
