//! Checks that the transactions of the node simulation are serializable, by comparing what their
//! clients saw with the states that the nodes have applied.
//!
//! Transactions read one shared list and append unique items to it. The list therefore records the
//! serial order, and each read identifies the state that it saw. For example, the list
//! `1.2 3.1 3.4` shows that transaction 1 committed one item and transaction 3 then committed two.
//! If transaction 3 has read the list, it must have seen `1.2`, followed only by its own items. A
//! restore empties the list.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::replication::raft::Index;

/// The tables that transactions use. The restored file has them in the same initial state.
pub(super) const TABLES: [&str; 3] = [
    "CREATE TABLE IF NOT EXISTS accounts AS SELECT column1 AS id, 0 AS balance \
     FROM (VALUES (0), (1), (2))",
    "CREATE TABLE IF NOT EXISTS ballast(id INTEGER PRIMARY KEY, bytes)",
    "CREATE TABLE IF NOT EXISTS list AS SELECT '' AS items",
];

/// Returns the list, and the sum of the accounts, which is always 0.
pub(super) const READ: &str = "SELECT items, (SELECT sum(balance) FROM accounts) FROM list";

/// The outcome of a transaction, as reported to its client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TransactionOutcome {
    Committed,
    /// The transaction was rolled back or lost, or its client never sent COMMIT.
    Absent,
    Unknown,
}

/// What a client knows of its transaction.
#[derive(Debug, Default)]
pub(super) struct TransactionRecord {
    pub(super) id: u64,
    /// The position in `SerialChecker::states` of the newest state when the transaction began.
    began: usize,
    /// The value of `SerialChecker::acknowledged` when the transaction began.
    acknowledged: (usize, usize),
    /// Whether the only member of a cluster served the transaction. A node that was just removed
    /// may be ahead of that member.
    pub(super) is_on_lone_node: bool,
    /// The list that the transaction has read, without its own items.
    read: Option<String>,
    /// The items that the transaction has appended and not rolled back.
    pub(super) appended: String,
    /// The log entry that the last response waited for, or 0.
    pub(super) entry: Index,
    /// Whether the transaction has requested write access, and so moved into the draft (the
    /// leader's overlay for uncommitted writes). A deposed leader may then show it a stale state.
    pub(super) is_in_draft: bool,
}

/// Where a transaction is in the serial order.
struct SerialPosition {
    /// The position of the first state that contains the transaction.
    state: usize,
    /// The byte range of the transaction's items in that state's list.
    items: Range<usize>,
}

#[derive(Default)]
pub(super) struct SerialChecker {
    /// Every version of the list that was at some time the newest in the cluster, oldest first.
    states: Vec<String>,
    applied: Index,
    /// The position of the state with the last acknowledged transaction, and the end of its items.
    acknowledged: (usize, usize),
    /// Entries that were applied in the same turn in which the database file was replaced. A
    /// restore may have erased their effect before it could be observed.
    unseen: Vec<Range<Index>>,
    positions: BTreeMap<u64, SerialPosition>,
    ended: BTreeMap<u64, (TransactionRecord, TransactionOutcome)>,
}

/// The item that step `step` of a transaction appends.
pub(super) fn item(id: u64, step: usize) -> String {
    format!("{id}.{step} ")
}

impl SerialChecker {
    pub(super) fn begin(&self, id: u64) -> TransactionRecord {
        let (began, acknowledged) = (self.states.len().saturating_sub(1), self.acknowledged);
        TransactionRecord { id, began, acknowledged, ..TransactionRecord::default() }
    }

    /// Records a node's list after a turn of its writer. `has_new_file` means that a restore or a
    /// snapshot has replaced the database file.
    pub(super) fn observe(&mut self, applied: Index, list: String, has_new_file: bool) {
        if applied <= self.applied {
            return;
        }
        let entries = std::mem::replace(&mut self.applied, applied) + 1..applied;
        let last = self.states.last().map_or("", String::as_str);
        // Items are unique, so a list that extends the previous one was not emptied.
        let before = if has_new_file && !list.starts_with(last) { "" } else { last };
        assert!(list.starts_with(before), "entry {applied} turns [{before}] into [{list}]");
        let (state, mut end) = (self.states.len(), before.len());
        let id_of = |item: &str| item.split('.').next().and_then(|id| id.parse::<u64>().ok());
        let items: Vec<&str> = list[end..].split_inclusive(' ').collect();
        let mut ids = Vec::new();
        for group in items.chunk_by(|first, next| id_of(first) == id_of(next)) {
            let (id, start) = (id_of(group[0]).expect("it is an item"), end);
            end += group.concat().len();
            let earlier = self.positions.insert(id, SerialPosition { state, items: start..end });
            assert!(earlier.is_none(), "transaction {id} is there twice, or in parts");
            ids.push(id);
        }
        self.unseen.extend(has_new_file.then_some(entries));
        if has_new_file || self.states.last() != Some(&list) {
            self.states.push(list);
        }
        ids.into_iter().for_each(|id| self.check_transaction(id));
    }

    /// Checks a list when a client receives it.
    pub(super) fn read(&self, record: &mut TransactionRecord, list: &str) {
        let TransactionRecord { id, appended, .. } = &*record;
        let Some(others) = list.strip_suffix(appended.as_str()) else {
            panic!("transaction {id} does not see its own [{appended}] in [{list}]")
        };
        if let Some(first) = &record.read {
            assert!(first == others, "transaction {id} has read two states: [{first}], [{others}]");
            return;
        }
        assert!(
            self.was_state_since(record, others, 0),
            "transaction {id} has read what is not committed: [{others}]"
        );
        record.read = Some(others.to_owned());
        if !record.is_in_draft {
            self.check_fresh(record);
        }
    }

    /// Asserts that the transaction has not read a state from before it began.
    fn check_fresh(&self, record: &TransactionRecord) {
        let TransactionRecord { id, read: Some(list), began, .. } = record else { return };
        let (state, end) = record.acknowledged;
        let has_acknowledged = || {
            list.starts_with(&self.states[state][..end])
                || self.was_state_since(record, list, state)
        };
        assert!(
            self.was_state_since(record, list, *began)
                || (record.is_on_lone_node && has_acknowledged()),
            "transaction {id} has read a state from before it began: [{list}]"
        );
    }

    /// Whether `list` was the state between two transactions, at the position `since` or later.
    fn was_state_since(&self, record: &TransactionRecord, list: &str, since: usize) -> bool {
        let follows = |position: &SerialPosition| {
            position.state > since && self.list_before(position) == list
        };
        self.states[since..].iter().rev().any(|state| state == list)
            || self.positions.values().any(follows)
            || self.is_unseen(record)
    }

    fn list_before(&self, position: &SerialPosition) -> &str {
        &self.states[position.state][..position.items.start]
    }

    fn is_unseen(&self, record: &TransactionRecord) -> bool {
        self.unseen.iter().any(|entries| entries.contains(&record.entry))
    }

    /// Checks a transaction when its client learns the outcome.
    pub(super) fn end(&mut self, record: TransactionRecord, outcome: TransactionOutcome) {
        let id = record.id;
        if outcome == TransactionOutcome::Committed {
            let is_there = record.appended.is_empty() || self.positions.contains_key(&id);
            assert!(
                is_there || self.is_unseen(&record),
                "transaction {id} was acknowledged, and no node has it"
            );
            self.check_fresh(&record);
            if let Some(position) = self.positions.get(&id) {
                self.acknowledged = self.acknowledged.max((position.state, position.items.end));
            }
        }
        self.ended.insert(id, (record, outcome));
        self.check_transaction(id);
    }

    /// Compares a transaction in the list with its client's record, once both are known.
    fn check_transaction(&self, id: u64) {
        let (Some(position), Some((record, outcome))) =
            (self.positions.get(&id), self.ended.get(&id))
        else {
            return;
        };
        assert!(
            *outcome != TransactionOutcome::Absent,
            "transaction {id} was rolled back, and it is there"
        );
        let items = &self.states[position.state][position.items.clone()];
        assert!(
            items == record.appended,
            "transaction {id} wrote [{}], not [{items}]",
            record.appended
        );
        let before = self.list_before(position);
        if let Some(read) = &record.read {
            assert!(read == before, "transaction {id} read [{read}], and wrote after [{before}]");
        }
    }
}
