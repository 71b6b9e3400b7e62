//! Encodes the old form of a page as a delta against its new form, to keep the undo log small.
//!
//! Most old bytes were zeros, or have only moved within the page. Finding those is cheaper than
//! general compression, and each page can be rolled back independently of the others.
//!
//! The delta is a list of instructions that build the old page from its start. An instruction is a
//! two-byte number, `length * 4 + kind`, where the kind is `SAME`, `ZEROS`, `MOVED` or `LITERAL`.
//! The bytes after the last instruction are the same in both forms.

use memchr::memmem;

const SAME: usize = 0;
const ZEROS: usize = 1;
/// Copies bytes from the new form. The source offset follows, in two bytes.
const MOVED: usize = 2;
/// The old bytes follow verbatim.
const LITERAL: usize = 3;

/// The longest length that an instruction holds.
const LENGTH_MAX: usize = (1 << 14) - 1;

/// The minimum length of a match, which the CPU compares in one operation.
const WORD: usize = 8;

/// Inserting or removing a b-tree cell shifts the later cell pointers by this many bytes.
const POINTER: usize = 2;

/// The number of unmatched bytes before the first search of the whole page. The threshold
/// quadruples after each failed search.
const SEARCH_AFTER: usize = 32;

/// A search takes as long as writing this many bytes, so a shorter match counts as a failure.
const WORTH_A_SEARCH: usize = 64;

/// Appends the instructions that rebuild `old` from `new`. Both must have the same length.
pub(in crate::engine) fn pack(old: &[u8], new: &[u8], into: &mut Vec<u8>) {
    let (mut done, mut at, mut search_after) = (0, 0, SEARCH_AFTER);
    while let Some(word) = old[at..].first_chunk::<WORD>() {
        let is_at = |from: usize| new.get(from..).and_then(<[u8]>::first_chunk) == Some(word);
        let mut source =
            [at, at + POINTER, at.wrapping_sub(POINTER)].into_iter().find(|from| is_at(*from));
        let is_zeros = *word == [0; WORD] && source != Some(at);
        if source.is_none() && !is_zeros && at - done >= search_after {
            source = memmem::find(new, word);
            if source.is_none_or(|from| common_prefix(&old[at..], &new[from..]) < WORTH_A_SEARCH) {
                search_after *= 4;
            }
        }
        let unmatched = old[done..at].iter().rev();
        let (kind, from, back, ahead) = if is_zeros {
            let back = unmatched.take_while(|byte| **byte == 0).count();
            (ZEROS, at, back, 1 + common_prefix(&old[at..], &old[at + 1..]))
        } else if let Some(from) = source {
            let back = unmatched.zip(new[..from].iter().rev()).take_while(|(a, b)| a == b).count();
            (
                if from == at { SAME } else { MOVED },
                from,
                back,
                common_prefix(&old[at..], &new[from..]),
            )
        } else {
            // The stride can grow without losing bytes, because a match is later extended
            // backwards.
            at = old.len().min(at + WORD + (at - done) / 2);
            continue;
        };
        put(LITERAL, done, at - back - done, old, into);
        at += ahead;
        done = at;
        if kind != SAME || at < old.len() {
            put(kind, from - back, back + ahead, old, into);
        }
    }
    put(LITERAL, done, old.len() - done, old, into);
}

/// Returns the length of the common prefix.
fn common_prefix(a: &[u8], b: &[u8]) -> usize {
    fn equal<const N: usize>(a: &[u8], b: &[u8]) -> usize {
        let pairs = a.as_chunks::<N>().0.iter().zip(b.as_chunks::<N>().0);
        N * pairs.take_while(|(a, b)| a == b).count()
    }
    let blocks = equal::<256>(a, b);
    let lines = blocks + equal::<32>(&a[blocks..], &b[blocks..]);
    let words = lines + equal::<WORD>(&a[lines..], &b[lines..]);
    words + equal::<1>(&a[words..], &b[words..])
}

/// Appends instructions of one `kind` for `left` bytes. `from` is their offset in the new page for
/// `MOVED`, and in `old` for `LITERAL`.
fn put(kind: usize, mut from: usize, mut left: usize, old: &[u8], into: &mut Vec<u8>) {
    while left > 0 {
        let length = left.min(LENGTH_MAX);
        into.extend_from_slice(&(length << 2 | kind).to_le_bytes()[..2]);
        match kind {
            MOVED => into.extend_from_slice(&from.to_le_bytes()[..2]),
            LITERAL => into.extend_from_slice(&old[from..from + length]),
            _ => {}
        }
        (from, left) = (from + length, left - length);
    }
}

/// Rebuilds the old form in `old`. Returns `None` if an instruction does not fit the page.
pub(super) fn unpack(mut packed: &[u8], new: &[u8], old: &mut Vec<u8>) -> Option<()> {
    let number = |packed: &mut &[u8]| {
        Some(usize::from(u16::from_le_bytes(*packed.split_off(..2)?.first_chunk()?)))
    };
    new.clone_into(old);
    let mut rest = old.as_mut_slice();
    while !packed.is_empty() {
        let instruction = number(&mut packed)?;
        let length = instruction >> 2;
        let run = rest.split_off_mut(..length)?;
        match instruction & 3 {
            ZEROS => run.fill(0),
            MOVED => run.copy_from_slice(new.get(number(&mut packed)?..)?.get(..length)?),
            LITERAL => run.copy_from_slice(packed.split_off(..length)?),
            _ => {}
        }
    }
    Some(())
}
