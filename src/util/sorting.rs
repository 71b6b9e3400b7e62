//! A stable sort whose code is in the program once.
//!
//! That of the standard library is compiled again, with about 10 kB, for each type and closure.

use std::cmp::Ordering;

pub(crate) fn by<T>(items: &mut Vec<T>, compare: impl Fn(&T, &T) -> Ordering) {
    let indices = order(items.len(), &|one, other| compare(&items[one], &items[other]));
    arrange(items, &indices);
}

/// Computes each key once.
pub(crate) fn by_key<T, K: Ord>(items: &mut Vec<T>, key: impl FnMut(&T) -> K) {
    if items.len() > 1 {
        let keys: Vec<K> = items.iter().map(key).collect();
        arrange(items, &order(keys.len(), &|one, other| keys[one].cmp(&keys[other])));
    }
}

fn order(count: usize, compare: &dyn Fn(usize, usize) -> Ordering) -> Vec<usize> {
    let mut indices: Vec<usize> = (0..count).collect();
    indices.sort_by(|one, other| compare(*one, *other));
    indices
}

fn arrange<T>(items: &mut Vec<T>, indices: &[usize]) {
    let mut unplaced: Vec<_> = items.drain(..).map(Some).collect();
    items.extend(indices.iter().filter_map(|index| unplaced[*index].take()));
}

#[cfg(test)]
mod tests {
    #[test]
    fn equal_items_keep_their_order() {
        let mut words = vec!["ccc", "b", "dd", "a", "aa"];
        super::by_key(&mut words, |word| word.len());
        assert_eq!(words, ["b", "a", "dd", "aa", "ccc"]);
        super::by(&mut words, |one, other| other.len().cmp(&one.len()));
        assert_eq!(words, ["ccc", "dd", "aa", "b", "a"]);
    }
}
