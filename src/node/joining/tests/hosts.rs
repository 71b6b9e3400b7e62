//! Implements `JoinHost` and `PeerCaller` for the fake nodes in the tests of joining.

use super::*;

impl JoinHost for FakeHost<'_> {
    fn membership(&self) -> Membership {
        let own_cluster = self.1.join_state.cluster();
        let is_own_cluster =
            |candidate: &&Membership| Some(&candidate.cluster) == own_cluster.as_ref();
        let clusters = lock(&self.0.clusters).clone();
        let membership = clusters.iter().find(is_own_cluster).cloned().unwrap_or_default();
        // The founder has the membership immediately. The others get it by replication.
        let founder =
            membership.members.values().find(|member| member.incarnation == membership.cluster);
        let is_founder = founder.is_some_and(|founder| *founder == *self.1.join_state.own());
        if is_founder || self.0.is_live(&membership) { membership } else { Membership::default() }
    }

    /// The first voter that is up.
    fn leader(&self) -> Option<String> {
        let members = self.membership().members;
        let nodes = lock(&self.0.nodes);
        let is_up =
            |id: &str| nodes.iter().any(|node| node.is_up && node.join_state.own().id == id);
        members
            .values()
            .find(|member| member.is_voter && is_up(&member.id))
            .map(|member| member.id.clone())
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
            let is_responsive = |member: &Member| {
                let mut up = nodes.iter().filter(|node| node.is_up);
                up.any(|node| node.join_state.own().incarnation == member.incarnation)
            };
            match changes::next_change(&membership, &request, is_responsive) {
                Ok(NextChange::Nothing) => return Ok(()),
                Ok(NextChange::Propose(after)) => {
                    let mut clusters = lock(&self.0.clusters);
                    let position =
                        clusters.iter().position(|candidate| candidate.cluster == after.cluster);
                    clusters[position.unwrap()] = after;
                }
                Err(ChangeRefused(reason)) => return Err(MemberError::Refused(reason)),
            }
        }
    }

    fn found(&self, membership: Membership) -> Result<(), JoinError> {
        let bound = lock(&self.0.bound).clone();
        for member in membership.members.values() {
            assert_eq!(bound.get(&member.incarnation), Some(&membership.cluster), "bound first");
        }
        let mut clusters = lock(&self.0.clusters);
        if clusters.iter().any(|candidate| candidate.cluster == membership.cluster) {
            return Err(JoinError::NotEmpty);
        }
        clusters.push(membership);
        Ok(())
    }

    fn record_address(&self, _: &Member) {}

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
        let identity = IdentityFile::read(self.1.directory.path()).unwrap().unwrap();
        assert_eq!(identity.cluster().unwrap_or_default(), cluster, "durable before it is told");
        let mut bound = lock(&self.0.bound);
        if cluster.is_empty() {
            let before = bound.remove(&identity.incarnation);
            let is_counted = lock(&self.0.clusters).iter().any(|candidate| {
                Some(&candidate.cluster) == before.as_ref()
                    && candidate.configuration().contains(&identity.node_id())
            });
            assert!(!is_counted, "it might have been the majority of one");
            return;
        }
        let first = bound.entry(identity.incarnation).or_insert_with(|| cluster.to_owned());
        assert_eq!(first, cluster, "bound for good");
    }
}

impl PeerCaller for FakeHost<'_> {
    fn call(&self, address: &str, name: &str, question: &Value) -> Result<Value, JoinError> {
        if *lock(&self.0.rng_state) != 0 {
            self.0.inject_event(&self.1.join_state.own().id);
        }
        let nodes = lock(&self.0.nodes).clone();
        let callee =
            nodes.iter().find(|node| node.is_up && node.join_state.own().raft_address == address);
        let callee =
            callee.ok_or_else(|| CallError::ConnectionRefused { address: address.to_owned() })?;
        let callee_host = FakeHost(self.0, Arc::clone(callee));
        calls::answer(name, question, &callee_host.1.join_state, &callee_host).map_err(|error| {
            CallError::Refused { status: error.status(), text: error.to_string() }.into()
        })
    }
}
