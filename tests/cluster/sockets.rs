//! Finds the process that owns the other end of a local TCP connection. The proxies in `links` use
//! this to tell which node has connected.

use std::fs;
use std::io;
use std::net::{SocketAddr, SocketAddrV4};

use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketType, netlink, recv, send, socket};

/// `SOCK_DIAG_BY_FAMILY` of `linux/sock_diag.h`, the type of both request and response.
const BY_FAMILY: u16 = 20;

/// `NLM_F_REQUEST` of `linux/netlink.h`.
const REQUEST: u16 = 1;

/// The size of the `nlmsghdr` with which each message begins.
const HEADER_BYTES: usize = 16;

/// The offset of `idiag_inode` in a response: a header followed by an `inet_diag_msg`.
const INODE_AT: usize = HEADER_BYTES + 68;

/// Returns the process whose socket has the addresses `local` and `remote`.
pub(crate) fn owner(
    mut processes: impl Iterator<Item = u32>,
    local: SocketAddr,
    remote: SocketAddr,
) -> Option<u32> {
    let inode = inode(local, remote).ok().filter(|inode| *inode != 0)?;
    let wanted = format!("socket:[{inode}]");
    processes.find(|process| {
        let Ok(entries) = fs::read_dir(format!("/proc/{process}/fd")) else { return false };
        entries.flatten().any(|entry| {
            fs::read_link(entry.path()).is_ok_and(|target| target.as_os_str() == wanted.as_str())
        })
    })
}

/// Looks up one socket's inode through netlink. `/proc/net/tcp` is slow, and omits sockets when
/// thousands of connections have just closed.
fn inode(local: SocketAddr, remote: SocketAddr) -> io::Result<u32> {
    let (SocketAddr::V4(local), SocketAddr::V4(remote)) = (local, remote) else {
        return Err(io::ErrorKind::Unsupported.into());
    };
    let kernel = socket(AddressFamily::NETLINK, SocketType::DGRAM, Some(netlink::SOCK_DIAG))?;
    send(&kernel, &diag_request(local, remote), SendFlags::empty())?;
    let mut answer = [0; 512];
    let (count, _) = recv(&kernel, &mut answer, RecvFlags::empty())?;
    let is_socket = answer[4..6] == BY_FAMILY.to_ne_bytes();
    let inode = answer[..count].get(INODE_AT..INODE_AT + 4).filter(|_| is_socket);
    let inode = inode.and_then(|bytes| bytes.try_into().ok()).ok_or(io::ErrorKind::NotFound)?;
    Ok(u32::from_ne_bytes(inode))
}

/// Builds the request: a `nlmsghdr` and an `inet_diag_req_v2` of `linux/inet_diag.h`.
fn diag_request(local: SocketAddrV4, remote: SocketAddrV4) -> Vec<u8> {
    let (inet, tcp) = (2, 6);
    let mut body = vec![inet, tcp, 0, 0];
    // Sockets in every state.
    body.extend(u32::MAX.to_ne_bytes());
    body.extend([local.port().to_be_bytes(), remote.port().to_be_bytes()].concat());
    for address in [local, remote] {
        body.extend(address.ip().octets());
        body.extend([0; 12]);
    }
    // Any interface, and no cookie.
    body.extend([[0; 4], [0xff; 4], [0xff; 4]].concat());
    let length = u32::try_from(HEADER_BYTES + body.len()).expect("a short message");
    let kinds = [BY_FAMILY, REQUEST].map(u16::to_ne_bytes).concat();
    [&length.to_ne_bytes()[..], &kinds, &[0; 8], &body].concat()
}
