//! Parses the arguments of a command in a Raft test script. The parent module lists the commands.

use quorlite::replication::raft::{Configuration, EntryId, NodeId};

pub(crate) struct ScriptArguments<'a>(pub(crate) Vec<&'a str>);

impl ScriptArguments<'_> {
    pub(crate) fn at(&self, position: usize) -> &str {
        self.0.get(position).unwrap_or_else(|| panic!("{:?}: too short", self.0))
    }

    pub(crate) fn value(&self, key: &str) -> Option<&str> {
        self.0.iter().find_map(|word| word.strip_prefix(key)?.strip_prefix('='))
    }

    pub(crate) fn names(&self, key: &str) -> Vec<NodeId> {
        let names = self.value(key).unwrap_or_default().split(',');
        names.filter(|name| !name.is_empty()).map(str::to_owned).collect()
    }

    pub(crate) fn configuration(&self) -> Configuration {
        Configuration::new(self.names("voters"), self.names("learners"))
    }

    pub(crate) fn link(&self) -> (NodeId, NodeId) {
        let (from, to) = self.at(1).split_once("->").expect("a link is written a->b");
        (from.to_owned(), to.to_owned())
    }
}

pub(crate) fn entry(text: &str) -> EntryId {
    let (index, term) = text.split_once('@').expect("an entry is written index@term");
    EntryId { index: index.parse().expect("an index"), term: term.parse().expect("a term") }
}
