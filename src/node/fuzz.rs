//! Fuzz targets for identity and membership files and for calls between nodes.

use std::cell::RefCell;
use std::path::Path;

use serde_json::Value;

use super::cluster::changes::{self, ChangeRequest, NextChange};
use super::cluster::identity_file::{self, IdentityFile};
use super::cluster::membership::{Member, Membership, is_address};
use super::cluster::peers_file;
use super::joining::calls::{self, JoinHost, JoinState};
use super::joining::error::JoinError;
use super::joining::permissions::{self, Reach};
use super::requests::MemberError;
use crate::replication::storage::fuzz::FuzzDir;

fn member(id: &str, is_voter: bool) -> Member {
    Member {
        id: id.to_owned(),
        incarnation: format!("i{id}"),
        raft_address: format!("{id}:2"),
        http_address: format!("{id}:1"),
        is_voter,
        is_joining: false,
        writes_pages: true,
        key: None,
    }
}

/// Two voters and a replica.
fn sample_members() -> Membership {
    let members = [("1", true), ("2", true), ("3", false)];
    let members = members.map(|(id, is_voter)| (id.to_owned(), member(id, is_voter)));
    Membership { cluster: "c".to_owned(), members: members.into(), ..Membership::default() }
}

/// Fuzzes the parsers of `peers.json`, the membership and the identity file. Whatever they accept
/// must survive being encoded and parsed again.
pub(crate) fn members(data: &[u8]) {
    if let Ok(forced) =
        peers_file::forced_membership(data, &sample_members(), &member("1", true), 7)
    {
        assert!(forced.voters() > 0 && forced.members.contains_key("1"), "{forced:?}");
        let mut members = forced.members.values();
        assert!(members.all(|member| is_address(&member.raft_address)), "{forced:?}");
        assert_eq!(Membership::decode(forced.encode().as_bytes()), Some(forced), "as it is kept");
    }
    if let Some(members) = Membership::decode(data) {
        let voters = members.configuration().voters().len();
        assert_eq!(voters, members.voters(), "each voter is one to the core: {members:?}");
        assert_eq!(Membership::decode(members.encode().as_bytes()), Some(members), "as written");
    }
    let Ok(line) = std::str::from_utf8(data) else { return };
    let path = Path::new("identity");
    let text = format!("{line}\n{}", identity_file::checksum_line(line));
    if let Ok(parsed) = identity_file::parse(path, text.as_bytes()) {
        assert_eq!(
            identity_file::parse(path, parsed.text().as_bytes()).ok(),
            Some(parsed),
            "as it is written"
        );
    }
}

/// A fake node that accepts and records every change.
struct RecordingHost(RefCell<Vec<ChangeRequest>>);

impl JoinHost for RecordingHost {
    fn membership(&self) -> Membership {
        sample_members()
    }

    fn leader(&self) -> Option<String> {
        Some("1".to_owned())
    }

    fn change(&self, request: ChangeRequest) -> Result<(), MemberError> {
        self.0.borrow_mut().push(request);
        Ok(())
    }

    fn found(&self, _: Membership) -> Result<(), JoinError> {
        Ok(())
    }

    fn record_address(&self, _: &Member) {}

    fn set_cluster(&self, _: &str) {}
}

/// Fuzzes a JSON call from another node. The input is the call's name on the first line, followed
/// by its JSON.
pub(crate) fn node_call(data: &[u8]) {
    let Some(end) = data.iter().position(|byte| *byte == b'\n') else { return };
    let (Ok(name), Ok(request_json)) =
        (std::str::from_utf8(&data[..end]), serde_json::from_slice::<Value>(&data[end..]))
    else {
        return;
    };
    let reach = permissions::reach(name, &request_json, &sample_members());
    let dir = FuzzDir::new();
    let identity = IdentityFile::create(dir.path(), "1".to_owned(), Some("i1".to_owned()));
    let join_state = JoinState::new(member("1", true), identity.expect("there is room for it"));
    let host = RecordingHost(RefCell::default());
    calls::answer(name, &request_json, &join_state, &host).ok();

    // A call must not change more than its permission check covered.
    let voters = |members: &Membership| {
        let mut voters = members.members.clone();
        voters.retain(|_, member| member.is_voter || member.is_joining);
        voters
    };
    for request in host.0.into_inner() {
        let change = changes::next_change(&sample_members(), &request, |_| false);
        let Ok(NextChange::Propose(after)) = change else { continue };
        assert_eq!(Membership::decode(after.encode().as_bytes()).as_ref(), Some(&after), "written");
        match reach {
            Reach::Voters | Reach::LeavingVoter => {}
            Reach::Replicas | Reach::LeavingReplica => {
                assert_eq!(voters(&after), voters(&sample_members()), "{request:?} changes voters");
            }
            Reach::Nobody => panic!("{request:?} changes members"),
        }
    }
}
