//! A fuzz target that feeds the Raft core arbitrary messages from arbitrary senders, in any order.
//!
//! The input is decoded into a sequence of messages, ticks and other calls on the core. Like the
//! real caller, the target drops the messages that [`Core::admit`] or [`Core::is_impossible`]
//! rejects. The core must never panic or lose a committed entry.

use super::{
    Configuration, Content, Core, EntryId, HardState, Head, Message, NodeId, Payload, Provenance,
    ProvenanceTag, Start,
};

/// The node itself, two more voters, a learner, and an unknown node.
const NAMES: [&str; 5] = ["a", "b", "c", "l", "x"];

/// Bytes above this map to numbers near `u64::MAX`, to provoke overflows.
const SMALL_MAX: u8 = 247;

/// The remaining input. Reading past its end yields zeros.
struct RaftInput<'a>(&'a [u8]);

impl RaftInput<'_> {
    fn byte(&mut self) -> u8 {
        self.0.split_off_first().copied().unwrap_or(0)
    }

    fn bool(&mut self) -> bool {
        self.byte() % 2 == 1
    }

    fn number(&mut self) -> u64 {
        match self.byte() {
            small @ ..=SMALL_MAX => u64::from(small),
            large => u64::MAX - u64::from(u8::MAX - large),
        }
    }

    fn id(&mut self) -> EntryId {
        EntryId { term: self.number(), index: self.number() }
    }

    /// Any name except the node's own.
    fn other(&mut self) -> NodeId {
        NAMES[1 + usize::from(self.byte()) % (NAMES.len() - 1)].to_owned()
    }

    /// Reads one bit mask of voters and one of learners.
    fn configuration(&mut self) -> Configuration {
        let (voters, learners) = (self.byte(), self.byte() & !self.0.first().unwrap_or(&0));
        let names = |bits: u8| {
            let set = (0..NAMES.len()).filter(move |bit| bits >> bit & 1 == 1);
            set.map(|bit| NAMES[bit].to_owned())
        };
        Configuration::new(names(voters), names(learners & !voters))
    }

    fn entries(&mut self) -> Vec<Head> {
        let count = self.byte() % 4;
        let entry = |_| {
            let content = match self.byte() % 3 {
                0 => Content::Noop,
                1 => Content::Command,
                _ => Content::Configuration(self.configuration()),
            };
            Head { term: self.number(), content }
        };
        (0..count).map(entry).collect()
    }

    /// Reads the tag and leadership ids of a message. The ids range from 0 to 2, so that they often
    /// match.
    fn provenance(&mut self) -> Provenance {
        if !self.bool() {
            return Provenance::default();
        }
        let mut point = || format!("{}:{}:{}", self.number(), self.byte() % 3, self.number());
        let (committed, lacks) = (point(), point());
        let tag = format!("c={committed} x={lacks} l={} p={}", self.byte() % 3, self.byte() % 3);
        let noops = [(self.number(), u64::from(self.byte() % 3))].into();
        Provenance { tag: ProvenanceTag::parse(&tag).unwrap_or_default(), noops, snapshot: None }
    }

    fn payload(&mut self) -> Payload {
        match self.byte() % 11 {
            0 => Payload::PreVote { last: self.id() },
            1 => Payload::PreVoteReply { granted: self.bool() },
            2 => Payload::Vote { last: self.id(), is_transfer: self.bool() },
            3 => Payload::VoteReply { granted: self.bool() },
            4 => Payload::Heartbeat { commit: self.number(), round: self.number() },
            5 => Payload::HeartbeatReply {
                round: self.number(),
                matched: self.number(),
                last: self.number(),
            },
            6 => Payload::Append {
                prev: self.id(),
                entries: self.entries(),
                commit: self.number(),
                round: self.number(),
            },
            7 => Payload::Appended { matched: self.number(), round: self.number() },
            8 => Payload::Refused { prev: self.number(), hint: self.id(), round: self.number() },
            9 => Payload::Snapshot { last: self.id(), configuration: self.configuration() },
            _ => Payload::TimeoutNow,
        }
    }
}

/// A voter with a partly compacted log, in a cluster of three voters and a learner.
fn member() -> Core {
    let names = |range: std::ops::Range<usize>| NAMES[range].iter().map(|name| (*name).to_owned());
    Core::new(Start {
        id: NAMES[0].to_owned(),
        hard_state: HardState { term: 3, vote: None },
        log_start: EntryId { term: 1, index: 2 },
        terms: vec![1, 2, 2],
        commit: 3,
        configurations: vec![(1, Configuration::new(names(0..3), names(3..4)))],
        election_ticks: 4,
        heartbeat_ticks: 1,
        seed: 0,
    })
}

pub(crate) fn messages(data: &[u8]) {
    let mut input = RaftInput(data);
    let mut core = member();
    let mut unsaved = 0;
    while !input.0.is_empty() {
        let committed =
            EntryId { term: core.term_at(core.commit()).unwrap_or(0), index: core.commit() };
        match input.byte() % 16 {
            0 | 1 => core.tick(),
            2 => core.propose().map_or((), drop),
            3 => core.read(unsaved),
            4 => core.reconfigure(input.configuration()).map_or((), drop),
            5 => core.transfer(&input.other()).unwrap_or_default(),
            6 => core.not_delivered(&input.other()),
            7 => core.saved(unsaved),
            8 => core.compacted_to(committed),
            _ => {
                let from = input.other();
                let message = Message { term: input.number(), payload: input.payload() };
                let provenance = input.provenance();
                if core.admit(&from, &message, &provenance) && !core.is_impossible(&from, &message)
                {
                    core.step_admitted(&from, message, &provenance);
                }
            }
        }
        if let Some(ready) = core.take_ready() {
            unsaved = unsaved.max(ready.number);
        }
        assert!(core.commit() <= core.durable(), "only what the disk holds is committed");
        assert!(core.durable() <= core.last().index, "the disk holds what is in the log");
        let now = core.term_at(committed.index);
        assert!(now.is_none_or(|term| term == committed.term), "what is committed stays");
        assert!(core.commit() >= committed.index, "what is committed stays so");
    }
}
