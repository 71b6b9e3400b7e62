//! Stable sorts that keep the program small.
//!
//! The standard library's sort is compiled again for each closure, at several kilobytes per copy.
//! These functions share one copy, which sorts indexes, at the cost of one word of memory for each
//! item.

use std::cmp::Ordering;

/// Sorts like `slice::sort_by`.
pub(crate) fn by<T>(items: &mut [T], compare: impl Fn(&T, &T) -> Ordering) {
    let sources = sorted_positions(items.len(), &|a, b| compare(&items[a], &items[b]));
    arrange(sources, &mut |a, b| items.swap(a, b));
}

/// Sorts like `slice::sort_by_key`, and calls `key` once for each item.
pub(crate) fn by_key<T, K: Ord>(items: &mut [T], key: impl FnMut(&T) -> K) {
    if items.len() < 2 {
        return;
    }
    let keys: Vec<K> = items.iter().map(key).collect();
    let sources = sorted_positions(keys.len(), &|a, b| keys[a].cmp(&keys[b]));
    arrange(sources, &mut |a, b| items.swap(a, b));
}

#[inline(never)]
fn sorted_positions(count: usize, compare: &dyn Fn(usize, usize) -> Ordering) -> Vec<usize> {
    let mut positions: Vec<usize> = (0..count).collect();
    positions.sort_by(|a, b| compare(*a, *b));
    positions
}

/// Swaps until each position has the item that was at `sources[position]`.
#[inline(never)]
fn arrange(mut sources: Vec<usize>, swap: &mut dyn FnMut(usize, usize)) {
    for start in 0..sources.len() {
        let mut position = start;
        // A finished position is its own source.
        loop {
            let source = std::mem::replace(&mut sources[position], position);
            if source == start {
                break;
            }
            swap(position, source);
            position = source;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_short_list_is_sorted_as_the_standard_library_does() {
        for length in 0..=6_u32 {
            for number in 0..length.pow(length) {
                let key_at = |position| number / length.pow(position) % length;
                let list: Vec<_> = (0..length).map(|at| (key_at(at), at)).collect();
                let [mut expected, mut compared, mut keyed] = [list.clone(), list.clone(), list];
                expected.sort_by_key(|(key, _)| *key);
                by(&mut compared, |a, b| a.0.cmp(&b.0));
                by_key(&mut keyed, |(key, _)| *key);
                assert_eq!((&compared, &keyed), (&expected, &expected));
            }
        }
    }
}
