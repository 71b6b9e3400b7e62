//! A persistent (copy-on-write) map keyed by page number, which holds the pages of each version of
//! the write-back cache. Cloning is O(1), and an insert copies only the nodes on its path.
//!
//! Every page read looks here first, and that lookup is dominated by CPU cache misses. Nodes
//! therefore hold their keys and values inline, unlike the persistent maps of existing crates,
//! which keep each entry behind further pointers.
//!
//! The map is a radix tree with path compression. Neighbouring pages share a node, so the map of a
//! busy table is small enough to stay in the CPU cache. Each node has at least two children.

use std::sync::Arc;

/// The bits of a page number that each level consumes, highest first. Wider nodes would be mostly
/// empty.
const BITS: u32 = 4;
const WIDTH: usize = 1 << BITS;

#[derive(Clone)]
pub(in crate::engine) struct PageMap<T> {
    root: TrieSlot<T>,
    size: usize,
}

#[derive(Clone)]
enum TrieSlot<T> {
    Empty,
    Entry(u32, T),
    /// All keys in this subtree equal `number` in the bits above those that select a child.
    Node {
        number: u32,
        /// The position of the lowest of the `BITS` key bits that select a child.
        shift: u8,
        children: Arc<[Self; WIDTH]>,
    },
}

const fn child_index(number: u32, shift: u8) -> usize {
    (number >> shift) as usize % WIDTH
}

impl<T> TrieSlot<T> {
    /// Moves this slot, whose key is `existing`, into a new node that also has a free child for the
    /// different key `number`.
    fn split(&mut self, existing: u32, number: u32) {
        let shift = (existing ^ number).ilog2() / BITS * BITS;
        let shift = u8::try_from(shift).expect("it is below 32");
        let mut children = [const { Self::Empty }; WIDTH];
        std::mem::swap(&mut children[child_index(existing, shift)], self);
        *self = Self::Node { number, shift, children: Arc::new(children) };
    }
}

impl<T> Default for PageMap<T> {
    fn default() -> Self {
        Self { root: TrieSlot::Empty, size: 0 }
    }
}

impl<T: Clone> PageMap<T> {
    pub(in crate::engine) fn size(&self) -> usize {
        self.size
    }

    pub(in crate::engine) fn get(&self, number: u32) -> Option<&T> {
        let mut slot = &self.root;
        loop {
            match slot {
                TrieSlot::Empty => return None,
                TrieSlot::Entry(key, value) => return (*key == number).then_some(value),
                TrieSlot::Node { shift, children, .. } => {
                    slot = &children[child_index(number, *shift)];
                }
            }
        }
    }

    pub(in crate::engine) fn insert(&mut self, number: u32, value: T) {
        let mut slot = &mut self.root;
        loop {
            match *slot {
                TrieSlot::Node { number: existing, shift, .. }
                    if (existing ^ number) >> shift >> BITS != 0 =>
                {
                    slot.split(existing, number);
                }
                TrieSlot::Node { shift, ref mut children, .. } => {
                    slot = &mut Arc::make_mut(children)[child_index(number, shift)];
                }
                TrieSlot::Entry(existing, _) if existing != number => slot.split(existing, number),
                TrieSlot::Empty | TrieSlot::Entry(..) => {
                    self.size += usize::from(matches!(slot, TrieSlot::Empty));
                    *slot = TrieSlot::Entry(number, value);
                    return;
                }
            }
        }
    }

    /// Visits all entries in an unspecified order.
    pub(in crate::engine) fn for_each(&self, mut visit: impl FnMut(u32, &T)) {
        let mut pending = vec![&self.root];
        while let Some(slot) = pending.pop() {
            match slot {
                TrieSlot::Empty => {}
                TrieSlot::Entry(number, value) => visit(*number, value),
                TrieSlot::Node { children, .. } => pending.extend(children.iter()),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn clones_are_unaffected_by_later_inserts() {
        // Dense numbers, and numbers that differ only in their highest bits.
        let numbers = (0..3000_u32).map(|step| (step * 7919 % 613).rotate_right(step % 3 * 4));
        let (mut map, mut plain, mut clones) = (PageMap::default(), BTreeMap::new(), Vec::new());
        for (step, number) in numbers.clone().enumerate() {
            clones.extend((step % 100 == 0).then(|| (map.clone(), plain.clone())));
            map.insert(number, step);
            plain.insert(number, step);
        }
        for (map, plain) in clones {
            let mut visited = BTreeMap::new();
            map.for_each(|number, step| assert_eq!(visited.insert(number, *step), None));
            assert_eq!((map.size(), &visited), (plain.len(), &plain));
            numbers.clone().for_each(|number| assert_eq!(map.get(number), plain.get(&number)));
        }
    }
}
