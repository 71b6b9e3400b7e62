//! Checks a history of register operations for linearizability.
//!
//! Tests record the calls that their clients made, with the start time, end time and result of
//! each. The history is linearizable if the calls can be put in one order that respects those times
//! and in which a single register would return the same results. The history is the only input, and
//! each key is checked separately.
//!
//! The search is that of Wing and Gong, with Lowe's improvements (Testing for linearizability,
//! 2017). The calls and returns of one key form a linked list in time order. The search "lifts" a
//! call that fits the register's state: it removes the call and its return from the list, and makes
//! it the next operation in the order. When it reaches the return of a call that is not lifted, it
//! backtracks. It caches each visited pair of state and set of lifted calls, so that no pair is
//! explored twice. The set is hashed as the XOR of one random number per call.

use std::collections::{BTreeMap, HashSet};

/// An operation on a register.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Call {
    Read,
    /// Every value is written at most once.
    Write(u64),
    /// Compare-and-swap: writes the second value if the register holds the first.
    Cas(u64, u64),
}

/// The result that the client received.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Answer {
    /// No response. The call may have taken effect, may do so later, or never.
    Unknown,
    /// The value that a read returned.
    Found(Option<u64>),
    /// The write succeeded.
    Done,
    /// The compare-and-swap found a different value.
    Mismatch,
}

/// One call and its result. Histories omit rejected calls, which have no effect.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Operation {
    pub(crate) client: u64,
    pub(crate) key: u64,
    pub(crate) call: Call,
    pub(crate) answer: Answer,
    pub(crate) begin: u64,
    /// The time of the response. Meaningless if the answer is `Unknown`.
    pub(crate) end: u64,
}

/// The value of the register, or `None` before the first write.
type State = Option<u64>;

/// Checks that `history` is linearizable. The error lists the calls where the search got stuck.
pub(crate) fn check(history: &[Operation]) -> Result<(), String> {
    let mut keys: BTreeMap<u64, Vec<Operation>> = BTreeMap::new();
    for operation in history {
        keys.entry(operation.key).or_default().push(*operation);
    }
    keys.into_values().try_for_each(|operations| check_key(&simplified(operations)))
}

/// Drops operations that constrain nothing: unanswered reads, mismatches against a value never
/// written, and unanswered writes that were never observed (they can be ordered last).
fn simplified(mut operations: Vec<Operation>) -> Vec<Operation> {
    let written: HashSet<u64> = operations.iter().filter_map(possibly_written_value).collect();
    operations.retain(|operation| match (operation.call, operation.answer) {
        (Call::Cas(from, _), Answer::Mismatch) => written.contains(&from),
        _ => true,
    });
    let mut seen = HashSet::new();
    let mut is_any_mismatch = false;
    for operation in &operations {
        match (operation.call, operation.answer) {
            (Call::Read, Answer::Found(Some(value))) => drop(seen.insert(value)),
            (Call::Cas(from, _), answer) => {
                seen.insert(from);
                is_any_mismatch |= answer == Answer::Mismatch;
            }
            _ => {}
        }
    }
    operations.retain(|operation| match (operation.call, operation.answer) {
        (Call::Read, Answer::Unknown) => false,
        (Call::Write(value) | Call::Cas(_, value), Answer::Unknown) => {
            is_any_mismatch || seen.contains(&value)
        }
        _ => true,
    });
    operations
}

/// Returns the value that `operation` wrote or may have written.
fn possibly_written_value(operation: &Operation) -> Option<u64> {
    match (operation.call, operation.answer) {
        (Call::Read, _) | (_, Answer::Mismatch) => None,
        (Call::Write(value) | Call::Cas(_, value), _) => Some(value),
    }
}

/// Returns the state after the operation, or `None` if its result contradicts `state`.
fn apply(operation: &Operation, state: State) -> Option<State> {
    match (operation.call, operation.answer) {
        (Call::Read, Answer::Found(value)) => (value == state).then_some(state),
        (Call::Write(value), Answer::Done | Answer::Unknown) => Some(Some(value)),
        (Call::Cas(from, to), Answer::Done) => (state == Some(from)).then_some(Some(to)),
        (Call::Cas(from, _), Answer::Mismatch) => (state != Some(from)).then_some(state),
        (Call::Cas(from, to), Answer::Unknown) => {
            Some(if state == Some(from) { Some(to) } else { state })
        }
        (Call::Read | Call::Write(_), _) | (Call::Cas(..), Answer::Found(_)) => None,
    }
}

/// A linked list of calls and returns in time order. Index 0 is the head. Operation `n` has its
/// call at `2 n + 1` and its return at `2 n + 2`.
struct List {
    next: Vec<usize>,
    previous: Vec<usize>,
}

impl List {
    fn new(operations: &[Operation]) -> Self {
        let mut order: Vec<(u64, bool, usize)> = Vec::new();
        for (number, operation) in operations.iter().enumerate() {
            let is_unanswered = operation.answer == Answer::Unknown;
            order.push((operation.begin, false, 2 * number + 1));
            order.push((
                if is_unanswered { u64::MAX } else { operation.end },
                true,
                2 * number + 2,
            ));
        }
        // On equal timestamps calls sort before returns, which can only allow more orders.
        order.sort_unstable();
        let count = 2 * operations.len() + 1;
        let mut list = Self { next: vec![0; count], previous: vec![0; count] };
        let mut last = 0;
        for (_, _, position) in order {
            list.next[last] = position;
            list.previous[position] = last;
            last = position;
        }
        list
    }

    fn unlink(&mut self, position: usize) {
        let (previous, next) = (self.previous[position], self.next[position]);
        self.next[previous] = next;
        self.previous[next] = previous;
    }

    fn relink(&mut self, position: usize) {
        let (previous, next) = (self.previous[position], self.next[position]);
        self.next[previous] = position;
        self.previous[next] = position;
    }

    /// Removes the call at position `call` and its return from the list.
    fn lift(&mut self, call: usize) {
        self.unlink(call);
        self.unlink(call + 1);
    }

    /// Reverses `lift`.
    fn unlift(&mut self, call: usize) {
        self.relink(call + 1);
        self.relink(call);
    }
}

/// Searches for a valid order of the operations of one key.
fn check_key(operations: &[Operation]) -> Result<(), String> {
    let mut list = List::new(operations);
    let mut tried: HashSet<(u128, State)> = HashSet::new();
    let mut lifted: Vec<(usize, State)> = Vec::new();
    let mut state: State = None;
    let mut set: u128 = 0;
    let mut position = list.next[0];
    let mut deepest = (0, Vec::new());
    let predecessors = chain_unobserved_writes(operations);
    let mut is_lifted = vec![false; operations.len()];
    while position != 0 {
        let number = (position - 1) / 2;
        let is_call = position % 2 == 1;
        if !is_call && operations[number].answer == Answer::Unknown {
            // The remaining calls have no response, so they need not have taken effect.
            return Ok(());
        }
        if is_call {
            let is_next = predecessors[number].is_none_or(|before| is_lifted[before]);
            let after = apply(&operations[number], state).filter(|_| is_next);
            let next_set = set ^ call_hash(number);
            if let Some(after) = after.filter(|after| tried.insert((next_set, *after))) {
                lifted.push((position, state));
                is_lifted[number] = true;
                (state, set) = (after, next_set);
                list.lift(position);
                position = list.next[0];
            } else {
                position = list.next[position];
            }
            continue;
        }
        if lifted.len() >= deepest.0 {
            let last: Vec<usize> = lifted.iter().rev().take(6).map(|(call, _)| call / 2).collect();
            deepest = (lifted.len(), [vec![number], last].concat());
        }
        let Some((call, before)) = lifted.pop() else {
            return Err(explain(operations, &deepest.1));
        };
        state = before;
        is_lifted[(call - 1) / 2] = false;
        set ^= call_hash((call - 1) / 2);
        list.unlift(call);
        position = list.next[call];
    }
    Ok(())
}

/// Chains the unanswered, unobserved writes by their start time, and returns for each operation its
/// predecessor in that chain, if any. Such writes can only explain a mismatch, and any of them will
/// do, so the search tries them in this one fixed order.
fn chain_unobserved_writes(operations: &[Operation]) -> Vec<Option<usize>> {
    let mut seen = HashSet::new();
    for operation in operations {
        match (operation.call, operation.answer) {
            (Call::Read, Answer::Found(Some(value))) => drop(seen.insert(value)),
            (Call::Cas(from, _), _) => drop(seen.insert(from)),
            _ => {}
        }
    }
    let is_unobserved = |operation: &Operation| match (operation.call, operation.answer) {
        (Call::Write(value), Answer::Unknown) => !seen.contains(&value),
        _ => false,
    };
    let mut order: Vec<usize> =
        (0..operations.len()).filter(|number| is_unobserved(&operations[*number])).collect();
    order.sort_by_key(|number| operations[*number].begin);
    let mut before = vec![None; operations.len()];
    for pair in order.windows(2) {
        before[pair[1]] = Some(pair[0]);
    }
    before
}

/// Returns a pseudo-random number for a call. The XOR over a set of calls identifies the set.
fn call_hash(number: usize) -> u128 {
    let half = |seed: u64| {
        let mut mixed = (number as u64).wrapping_add(seed).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        u128::from(mixed ^ (mixed >> 31))
    };
    (half(0x5851_f42d) << 64) | half(0x1405_7b7e_f767)
}

fn explain(operations: &[Operation], around: &[usize]) -> String {
    let mut text = "no register answers like this; the first cannot be placed, after:".to_owned();
    for number in around {
        let Operation { client, key, call, answer, begin, end } = operations[*number];
        text += &format!("\n  {begin}..{end} client {client} key {key}: {call:?} -> {answer:?}");
    }
    text
}
