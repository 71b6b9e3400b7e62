//! Implements `JoinHost` and `PeerCaller` for the fake nodes in the tests of joining.

use super::*;

impl JoinHost for FakeHost<'_> {
    fn membership(&self) -> Membership {
        let own = self.1.join_state.cluster();
        let of_own = |one: &&Membership| Some(&one.cluster) == own.as_ref();
        let clusters = lock(&self.0.clusters).clone();
        let found = clusters.iter().find(of_own).cloned().unwrap_or_default();
        // The founder has the membership immediately. The others get it by replication.
        let founder = found.members.values().find(|one| one.incarnation == found.cluster);
        let is_founder = founder.is_some_and(|founder| *founder == *self.1.join_state.own());
        if is_founder || self.0.is_live(&found) { found } else { Membership::default() }
    }

    /// The first voter that is up.
    fn leader(&self) -> Option<String> {
        let members = self.membership().members;
        let nodes = lock(&self.0.nodes);
        let is_up = |id: &str| nodes.iter().any(|one| one.is_up && one.join_state.own().id == id);
        members.values().find(|one| one.is_voter && is_up(&one.id)).map(|one| one.id.clone())
    }

    fn change(&self, request: ChangeRequest) -> Result<(), MemberError> {
        if self.leader().as_ref() != Some(&self.1.join_state.own().id) {
            return Err(MemberError::NotLeader);
        }
        if !self.0.is_live(&self.membership()) {
            return Err(MemberError::Unknown("no majority answers".to_owned()));
        }
        loop {
            let membership = self.membership();
            // Compare incarnations, so that a new node does not count as the one it replaces.
            let nodes = lock(&self.0.nodes).clone();
            let is_heard = |member: &Member| {
                let mut up = nodes.iter().filter(|one| one.is_up);
                up.any(|one| one.join_state.own().incarnation == member.incarnation)
            };
            match changes::next(&membership, &request, is_heard) {
                Ok(NextChange::Nothing) => return Ok(()),
                Ok(NextChange::Propose(after)) => {
                    let mut clusters = lock(&self.0.clusters);
                    let at = clusters.iter().position(|one| one.cluster == after.cluster);
                    clusters[at.unwrap()] = after;
                }
                Err(ChangeRefused(why)) => return Err(MemberError::Refused(why)),
            }
        }
    }

    fn found(&self, membership: Membership) -> Result<(), JoinError> {
        let bound = lock(&self.0.bound).clone();
        for member in membership.members.values() {
            assert_eq!(bound.get(&member.incarnation), Some(&membership.cluster), "bound first");
        }
        let mut clusters = lock(&self.0.clusters);
        if clusters.iter().any(|one| one.cluster == membership.cluster) {
            return Err(JoinError::NotEmpty);
        }
        clusters.push(membership);
        Ok(())
    }

    fn note_address(&self, _: &Member) {}

    fn info_at(&self, address: &str) -> Option<NodeInfo> {
        NodeInfo::from_json(&self.call(address, "info", &Value::Null).ok()?)
    }

    fn last(&self) -> Option<LastEntry> {
        lock(&self.0.logs).get(&self.1.join_state.own().raft_address).map(|index| (1, *index))
    }

    fn confirmed(&self, id: &str) -> Index {
        lock(&self.0.confirmed).get(id).copied().unwrap_or(0)
    }

    fn local_data(&self) -> LocalData {
        let membership = self.membership();
        let is_unwritten = lock(&self.0.unwritten).contains(&membership.cluster);
        if membership.members.len() == 1 && is_unwritten {
            LocalData::Empty
        } else {
            LocalData::Written
        }
    }

    /// Assumes that any other cluster that lists this node's id and address has already called it
    /// as its member.
    fn wiped_member_error(&self) -> Option<String> {
        let own = self.1.join_state.own();
        let lists = |cluster: &Membership| {
            cluster.members.get(&own.id).is_some_and(|listed| {
                listed.raft_address == own.raft_address && listed.incarnation != own.incarnation
            })
        };
        (self.local_data() == LocalData::Empty && lock(&self.0.clusters).iter().any(lists))
            .then(|| "astray".to_owned())
    }

    fn is_discovered(&self) -> bool {
        self.0.is_discovered
    }

    fn set_cluster(&self, cluster: &str) {
        let read = IdentityFile::read(self.1.directory.path()).unwrap().unwrap();
        assert_eq!(read.cluster().unwrap_or_default(), cluster, "durable before it is told");
        let mut bound = lock(&self.0.bound);
        if cluster.is_empty() {
            let before = bound.remove(&read.incarnation);
            let is_counted = lock(&self.0.clusters).iter().any(|one| {
                Some(&one.cluster) == before.as_ref()
                    && one.configuration().contains(&read.node_id())
            });
            assert!(!is_counted, "it might have been the majority of one");
            return;
        }
        let first = bound.entry(read.incarnation).or_insert_with(|| cluster.to_owned());
        assert_eq!(first, cluster, "bound for good");
    }
}

impl PeerCaller for FakeHost<'_> {
    fn call(&self, address: &str, name: &str, question: &Value) -> Result<Value, JoinError> {
        if *lock(&self.0.chance) != 0 {
            self.0.inject_event(&self.1.join_state.own().id);
        }
        let nodes = lock(&self.0.nodes).clone();
        let there =
            nodes.iter().find(|one| one.is_up && one.join_state.own().raft_address == address);
        let there =
            there.ok_or_else(|| CallError::ConnectionRefused { address: address.to_owned() })?;
        let at = FakeHost(self.0, Arc::clone(there));
        calls::answer(name, question, &at.1.join_state, &at).map_err(|why| {
            CallError::Refused { status: why.status(), text: why.to_string() }.into()
        })
    }
}
