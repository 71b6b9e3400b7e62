//! Generates the statements of random transactions, which the clients in `transactions` run and
//! `serializability` checks.

use super::random::Random;
use super::serializability::{READ, item};

/// How a successful statement changes the client's `TransactionRecord`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Effect {
    Read,
    Append(String),
    Savepoint,
    RollbackTo,
    Commit,
    Rollback,
    Other,
}

pub(super) type Script = Vec<(Effect, String)>;

/// Ways to begin a transaction, with the statement that commits it. Most clients use the first.
const FORMS: [(&str, &str); 6] = [
    ("BEGIN IMMEDIATE", "COMMIT"),
    ("BEGIN IMMEDIATE", "COMMIT"),
    ("BEGIN", "COMMIT"),
    ("BEGIN", "END"),
    ("SAVEPOINT whole", "RELEASE whole"),
    ("BEGIN READONLY", "COMMIT"),
];

/// The largest blob that a transaction writes. It is large enough that the changed pages are
/// replicated separately from their log entry.
const BALLAST_BYTES_MAX: u64 = 3 << 20;

pub(super) fn rollback() -> (Effect, String) {
    (Effect::Rollback, "ROLLBACK".to_owned())
}

/// Generates a random transaction, or a single read outside a transaction. `large` is
/// `FaultPlan::large`.
pub(super) fn draw(id: u64, random: &mut Random, large: u64) -> Script {
    let read = || (Effect::Read, READ.to_owned());
    if random.chance(200) {
        return vec![read()];
    }
    let (begin, commit) = *random.pick(&FORMS).expect("there are some");
    let mut script = vec![(Effect::Other, begin.to_owned())];
    script.extend(random.chance(700).then(read));
    let is_reader = begin != "BEGIN IMMEDIATE" && random.chance(250);
    for _ in 0..random.between(1, 2) {
        let has_savepoint = random.chance(250);
        script.extend(has_savepoint.then(|| (Effect::Savepoint, "SAVEPOINT part".to_owned())));
        if !is_reader {
            write(&mut script, id, random, large);
        }
        if has_savepoint && random.chance(600) {
            script.push((Effect::RollbackTo, "ROLLBACK TO part".to_owned()));
        }
        if has_savepoint && random.chance(500) {
            script.push((Effect::Other, "RELEASE part".to_owned()));
        }
        script.extend((is_reader || random.chance(400)).then(read));
    }
    script.push(if random.chance(150) { rollback() } else { (Effect::Commit, commit.to_owned()) });
    script
}

/// Adds an append to the list, usually a transfer between two accounts, and rarely a large blob.
/// The appended item shows whether the transfer has committed.
fn write(script: &mut Script, id: u64, random: &mut Random, large: u64) {
    let item = item(id, script.len());
    let sql = format!("UPDATE list SET items = items || '{item}'");
    script.push((Effect::Append(item), sql));
    if random.chance(600) {
        let amount = random.between(1, 100);
        for sign in ['-', '+'] {
            let account = random.below(3);
            let sql =
                format!("UPDATE accounts SET balance=balance{sign}{amount} WHERE id={account}");
            script.push((Effect::Other, sql));
        }
    }
    if random.chance(large / 20) {
        let bytes = random.between(1, BALLAST_BYTES_MAX);
        script
            .push((Effect::Other, format!("REPLACE INTO ballast VALUES(1, randomblob({bytes}))")));
    }
}
