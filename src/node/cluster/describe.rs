//! Describes a membership change in words, for the log output of every node.
//!
//! Only the leader knows the reason for a change, so it adds the reason to the membership entry as
//! the JSON field `"why"`. Releases that do not know the field ignore it.

use serde_json::{Value, json};

use super::changes::ChangeRequest;
use super::membership::{Member, Membership};

/// Encodes the body of a membership entry, including the reason for the change.
pub(in crate::node) fn encode_with_reason(members: &Membership, reason: &str) -> Vec<u8> {
    let mut value = json!(members);
    value["why"] = json!(reason);
    value.to_string().into_bytes()
}

/// Returns the reason stored in the body of a membership entry, or a placeholder if there is none.
pub(in crate::node) fn decode_reason(body: &[u8]) -> String {
    let value: Value = serde_json::from_slice(body).unwrap_or_default();
    value["why"].as_str().unwrap_or("the entry gives no reason").to_owned()
}

/// Explains why `request` leads to the membership `after`. `is_external` is false if the leader
/// itself made the request.
pub(in crate::node) fn reason(
    request: &ChangeRequest,
    after: &Membership,
    is_external: bool,
) -> String {
    match request {
        ChangeRequest::Join { member, .. } if !after.members.contains_key(&member.id) => {
            format!("it does not answer, and the new node {} has its Raft address", member.id)
        }
        ChangeRequest::Join { .. } => "the node asked for it".to_owned(),
        ChangeRequest::Remove { is_forced: true, .. } => "the removal was forced".to_owned(),
        ChangeRequest::Remove { .. } if is_external => "its removal was requested".to_owned(),
        ChangeRequest::Remove { .. } => "it has not answered for too long".to_owned(),
        ChangeRequest::Leave { .. } => "its removal was requested".to_owned(),
        ChangeRequest::Promote { .. } => "it has caught up".to_owned(),
        ChangeRequest::Assign { is_voter: true, .. } => "its promotion was requested".to_owned(),
        ChangeRequest::Assign { is_voter: false, .. } => "its demotion was requested".to_owned(),
    }
}

/// Returns one phrase for each member that was added, removed or changed.
pub(in crate::node) fn differences(before: &Membership, after: &Membership) -> Vec<String> {
    let gone = before.members.values().filter(|old| !after.members.contains_key(&old.id));
    let gone = gone.map(|old| format!("node {} at {} is removed", old.id, old.raft_address));
    let others = after.members.values().filter_map(|new| {
        let change = match before.members.get(&new.id) {
            None => format!("is added as {}", role(new)),
            Some(old) if old == new => return None,
            Some(old) if old.incarnation != new.incarnation => {
                format!("has a new data directory and is {}", role(new))
            }
            Some(old) if role(old) != role(new) => format!("is now {}", role(new)),
            Some(old) if old.raft_address != new.raft_address => {
                format!("has moved from {}", old.raft_address)
            }
            Some(old) if old.http_address != new.http_address => {
                format!("has the HTTP address {}", new.http_address)
            }
            Some(_) => "has another release or other settings".to_owned(),
        };
        Some(format!("node {} at {} {change}", new.id, new.raft_address))
    });
    gone.chain(others).collect()
}

fn role(member: &Member) -> &'static str {
    if member.is_voter {
        "a voter"
    } else if member.is_joining {
        "a learner that will vote"
    } else {
        "a read replica"
    }
}

/// Explains why the node `id`, whose release is too old, is ignored.
pub(in crate::node) fn unsupported_release(id: &str) -> String {
    format!(
        "node {id} runs a release before 0.7.0 and is ignored. Stop all nodes to upgrade, and \
         start them again with this release: quorlite help upgrading"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_difference_is_described_and_the_entry_stores_the_reason() {
        let text = r#"{"id":"1","incarnation":"i","raft":"a:2","http":"a:1","voter":true}"#;
        let before = Membership::alone("c".to_owned(), serde_json::from_str(text).unwrap());
        let after = |from, to| {
            let member = serde_json::from_str(&text.replace(from, to)).unwrap();
            differences(&before, &Membership::alone("c".to_owned(), member)).join("; ")
        };
        assert_eq!(after("a:2", "a:2"), "");
        assert_eq!(after("a:2", "b:2"), "node 1 at b:2 has moved from a:2");
        assert_eq!(after("a:1", "b:1"), "node 1 at a:2 has the HTTP address b:1");
        assert_eq!(after("true", "false"), "node 1 at a:2 is now a read replica");
        assert_eq!(
            after("\"i\"", "\"j\""),
            "node 1 at a:2 has a new data directory and is a voter"
        );
        assert_eq!(
            after("\"1\"", "\"2\""),
            "node 1 at a:2 is removed; node 2 at a:2 is added as a voter"
        );
        let body = encode_with_reason(&before, "so");
        assert_eq!(
            (decode_reason(&body).as_str(), Membership::decode(&body)),
            ("so", Some(before))
        );
    }
}
