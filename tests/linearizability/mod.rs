//! Tests the linearizability checker: valid histories pass, and planted anomalies are found.

pub(crate) mod linear;

use linear::{Answer, Call, Operation, check};

const CLIENTS: u64 = 5;

/// A splitmix64 generator.
struct Random(u64);

impl Random {
    fn below(&mut self, limit: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % limit
    }
}

fn to_usize(number: u64) -> usize {
    usize::try_from(number).expect("it is small")
}

/// Generates a linearizable history: each call takes effect between its start and its end.
fn history(seed: u64, count: usize, keys: u64) -> Vec<Operation> {
    let mut random = Random(seed);
    let mut free_at = [0; 5];
    let mut planned: Vec<(u64, Operation)> = Vec::new();
    for number in 0..count as u64 {
        let client = random.below(CLIENTS);
        let begin = free_at[to_usize(client)] + 1 + random.below(20);
        let effect = begin + 1 + random.below(30);
        let end = effect + 1 + random.below(30);
        free_at[to_usize(client)] = end;
        let key = random.below(keys);
        let call = match random.below(4) {
            0 | 1 => Call::Read,
            2 => Call::Write(number),
            _ => Call::Cas(random.below(number.max(1)), number),
        };
        planned.push((effect, Operation { client, key, call, answer: Answer::Done, begin, end }));
    }
    planned.sort_by_key(|(effect, operation)| (*effect, operation.client));
    let mut registers = vec![None; to_usize(keys)];
    let mut history = Vec::new();
    for (_, mut operation) in planned {
        let register = &mut registers[to_usize(operation.key)];
        if let Call::Cas(from, to) = operation.call
            && random.below(2) == 0
        {
            // Most random guesses would mismatch, so half of them use the current value.
            operation.call = Call::Cas(register.unwrap_or(from), to);
        }
        // One write in forty loses its request, and another one loses its response.
        let fate = if operation.call == Call::Read { 9 } else { random.below(40) };
        operation.answer = match (operation.call, fate) {
            (_, 0) => Answer::Unknown,
            (Call::Read, _) => Answer::Found(*register),
            (Call::Write(value), _) => {
                *register = Some(value);
                Answer::Done
            }
            (Call::Cas(from, to), _) if *register == Some(from) => {
                *register = Some(to);
                Answer::Done
            }
            (Call::Cas(..), _) => Answer::Mismatch,
        };
        if fate == 1 {
            operation.answer = Answer::Unknown;
        }
        history.push(operation);
    }
    history
}

/// Returns the value that `operation` is known to have written.
fn written_value(operation: &Operation) -> Option<u64> {
    match (operation.call, operation.answer) {
        (Call::Write(value) | Call::Cas(_, value), Answer::Done) => Some(value),
        _ => None,
    }
}

/// Picks at random two writes of one key, the second after the first, and a read that follows both.
/// Returns the writes and the index of the read in `history`.
fn two_writes_and_a_read(
    history: &[Operation],
    random: &mut Random,
) -> Option<(Operation, Operation, usize)> {
    let at = to_usize(random.below(history.len() as u64));
    let read = (at..history.len()).find(|at| matches!(history[*at].answer, Answer::Found(_)))?;
    let before = |end: u64| {
        let key = history[read].key;
        let same_key = history.iter().rev().filter(move |other| other.key == key);
        same_key.clone().find(move |other| other.end < end && written_value(other).is_some())
    };
    let second = before(history[read].begin)?;
    let first = before(second.begin)?;
    Some((*first, *second, read))
}

#[test]
fn linearizable_histories_pass() {
    for seed in 0..300 {
        let result = check(&history(seed, 300, 1 + seed % 3));
        assert_eq!(result, Ok(()), "seed {seed}");
    }
}

#[test]
fn planted_anomalies_are_found() {
    let mut planted = [0; 5];
    for seed in 0.. {
        let mut random = Random(seed);
        let mut history = history(seed, 300, 2);
        let Some((first, second, read)) = two_writes_and_a_read(&history, &mut random) else {
            continue;
        };
        let kind = to_usize(seed % 5);
        let old = written_value(&first);
        let end = history[read].end;
        let append_read = |history: &mut Vec<Operation>, value, after| {
            let answer = Answer::Found(value);
            let (begin, end) = (after + 1, after + 2);
            history.push(Operation {
                client: 9,
                call: Call::Read,
                answer,
                begin,
                end,
                ..history[read]
            });
        };
        match kind {
            // A stale read: it returns a value that was overwritten before it began.
            0 => history[read].answer = Answer::Found(old),
            // A lost write: no read sees the second write, not even a later one.
            1 => {
                let lost = Answer::Found(written_value(&second));
                history[read].answer = lost;
                for other in history.iter_mut().filter(|other| other.answer == lost) {
                    other.answer = Answer::Found(old);
                }
            }
            // A duplicate: the first write takes effect again after the second was seen.
            2 => {
                append_read(&mut history, written_value(&second), second.end);
                append_read(&mut history, old, second.end + 3);
            }
            // A phantom: a value that was never written.
            3 => history[read].answer = Answer::Found(Some(1_000_000)),
            // A reordering: later reads see the second write and then the first.
            _ => {
                append_read(&mut history, written_value(&second), end);
                append_read(&mut history, old, end + 3);
            }
        }
        assert!(check(&history).is_err(), "seed {seed}, kind {kind}");
        planted[kind] += 1;
        if planted.iter().all(|count| *count >= 40) {
            break;
        }
    }
    assert_eq!(planted.len() * 40, 200, "40 of each kind");
}

#[test]
fn unanswered_writes_may_take_effect_late_or_never() {
    let operation =
        |client, call, answer, begin, end| Operation { client, key: 0, call, answer, begin, end };
    let write = operation(0, Call::Write(7), Answer::Unknown, 0, 0);
    let read = |value, begin| operation(1, Call::Read, Answer::Found(value), begin, begin + 1);
    assert_eq!(check(&[write, read(None, 5), read(None, 9)]), Ok(()), "never");
    assert_eq!(check(&[write, read(None, 5), read(Some(7), 9)]), Ok(()), "late");
    assert!(check(&[write, read(Some(7), 5), read(None, 9)]).is_err(), "and taken back");
    let cas = operation(2, Call::Cas(3, 4), Answer::Mismatch, 6, 7);
    assert_eq!(check(&[cas, read(None, 9)]), Ok(()));
    let cas = operation(2, Call::Cas(7, 8), Answer::Unknown, 1, 0);
    assert_eq!(check(&[write, cas, read(Some(8), 9)]), Ok(()), "one upon the other");
}

#[test]
fn a_hundred_thousand_operations_are_checked_quickly() {
    let history = history(1, 100_000, 1);
    let begin = std::time::Instant::now();
    assert_eq!(check(&history), Ok(()));
    let took = begin.elapsed();
    println!("100,000 operations: {took:?}");
    assert!(took.as_secs() < 120, "{took:?}, even without optimisation");
}
