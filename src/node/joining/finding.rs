//! Finds the cluster through a discovery service, in place of `-join`.
//!
//! A service only suggests addresses. The node asks each for its cluster before it joins there,
//! because addresses get reused and two clusters may share a name.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use serde_json::Value;

use super::error::{Fatal, Setback};
use super::founding::{self, Round};
use super::info::Info;
use super::register::{Record, Vacancy};
use super::{Complaints, Joining, ROUND_EVERY};

/// A discovery service.
#[derive(Clone)]
pub enum Discovery {
    /// The service lists the nodes, and they found the cluster together.
    List(Arc<dyn List>),
    /// The service holds a key, and the node that creates it founds the cluster.
    Register(Arc<dyn Register>),
}

/// A service that lists nodes.
pub trait List: Send + Sync {
    /// Looks up the Raft addresses anew. They may include this node's.
    fn addresses(&self) -> Result<Vec<String>, String>;
}

/// One key in a linearizable store.
pub trait Register: Send + Sync {
    /// Describes the key for the log.
    fn name(&self) -> String;

    /// Returns the revision and the value, or `None` if the store says that there is no such key.
    fn read(&self) -> Result<Option<(u64, Vec<u8>)>, String>;

    /// Writes the value if the key still has this revision; 0 stands for no key. Only the next
    /// read tells whether it did.
    fn swap(&self, revision: u64, value: &[u8]) -> Result<(), String>;
}

impl fmt::Debug for Discovery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Discovery(..)")
    }
}

impl Joining<'_> {
    /// Joins or founds a cluster, unless the node stops first.
    pub(super) fn discover(&self, discovery: &Discovery) -> Result<(), Fatal> {
        match discovery {
            Discovery::List(list) if self.settings.is_voter => {
                return self.gather(&|caller| {
                    let expected = self.settings.bootstrap_expect;
                    list.addresses().map_err(Setback::Service).map_or_else(Round::Waits, |listed| {
                        founding::open_round(expected, &listed, self.doorstep, self.door, caller)
                    })
                });
            }
            Discovery::List(list) => self.repeat(&mut || {
                self.doorstep.give_up_founding(self.door)?;
                self.join_among(
                    &list.addresses().map_err(Setback::Service)?,
                    self.doorstep.cluster().as_deref(),
                )
            }),
            Discovery::Register(register) => {
                let mut vacancy = Vacancy::default();
                self.repeat(&mut || self.enter(register.as_ref(), &mut vacancy));
            }
        }
        Ok(())
    }

    fn repeat(&self, attempt: &mut dyn FnMut() -> Result<(), Setback>) {
        let mut complaints = Complaints::default();
        while !self.has_members() {
            let Err(why) = attempt() else { return };
            complaints.log(format!("waiting for a cluster: {why}"));
            if self.is_stopped(ROUND_EVERY) {
                return;
            }
        }
    }

    /// Joins `cluster`, or else the only cluster at these addresses.
    pub(super) fn join_among(
        &self,
        addresses: &[String],
        cluster: Option<&str>,
    ) -> Result<(), Setback> {
        let mut failure = Setback::NoNode;
        let (mut clusters, mut members) = (BTreeSet::new(), Vec::new());
        for address in addresses {
            match self.cluster_at(address, cluster) {
                Ok(found) => {
                    self.doorstep.see(address)?;
                    clusters.insert(found);
                    members.push(address);
                }
                Err(why) => failure = why,
            }
        }
        if clusters.len() > 1 {
            return Err(Setback::SeveralClusters);
        }
        for address in members {
            match self.join_by_way_of(address, &self.doorstep.introduction()) {
                Ok(leader) => {
                    log::info!("this node belongs to the cluster of {leader}");
                    return Ok(());
                }
                Err(why) => failure = Setback::Via { address: address.clone(), why: Box::new(why) },
            }
        }
        Err(failure)
    }

    /// Returns the addresses at which the service finds other members of this node's cluster.
    pub(super) fn discover_members(&self) -> Result<Vec<String>, Setback> {
        let mut addresses = match &self.settings.discovery {
            None => Vec::new(),
            Some(Discovery::List(list)) => list.addresses().map_err(Setback::Service)?,
            Some(Discovery::Register(register)) => {
                Record::read(register.as_ref())?.iter().flat_map(Record::addresses).collect()
            }
        };
        let cluster = self.doorstep.cluster();
        addresses.retain(|address| self.cluster_at(address, cluster.as_deref()).is_ok());
        Ok(addresses)
    }

    /// Returns the cluster of another node. Fails if it has none, or not the `wanted` one.
    fn cluster_at(&self, address: &str, wanted: Option<&str>) -> Result<String, Setback> {
        let answer = self.caller.call(address, "info", &Value::Null)?;
        let info = Info::from_json(&answer).filter(|info| {
            info.members > 0 && info.member.incarnation != self.doorstep.own().incarnation
        });
        match info.and_then(|info| info.cluster) {
            Some(cluster) if wanted.is_none_or(|wanted| wanted == cluster) => Ok(cluster),
            Some(_) => Err(Setback::OtherClusterAt(address.to_owned())),
            None => Err(Setback::NoClusterAt(address.to_owned())),
        }
    }
}
