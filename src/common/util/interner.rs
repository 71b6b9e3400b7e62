//! Lets equal values share one allocation, although separate threads have parsed them from separate
//! files. A value is freed as usual once its last user drops it.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::sync::{Arc, Mutex, PoisonError, Weak};

pub(crate) struct Interner<T>(Mutex<Known<T>>);

struct Known<T> {
    by_hash: BTreeMap<u64, Weak<T>>,
    /// The entries of dropped values are removed when the map has grown to this size.
    sweep_at: usize,
}

impl<T: PartialEq> Interner<T> {
    pub(crate) const fn new() -> Self {
        Self(Mutex::new(Known { by_hash: BTreeMap::new(), sweep_at: 0 }))
    }

    /// Returns a living value that equals `value`, or else `value`. Equal values must have equal
    /// keys. Different values with one key are correct too, but may not be shared.
    pub(crate) fn share(&self, key: impl Hash, value: T) -> Arc<T> {
        let mut hasher = DefaultHasher::new();
        key.hash(&mut hasher);
        let (hash, mut known) =
            (hasher.finish(), self.0.lock().unwrap_or_else(PoisonError::into_inner));
        if let Some(same) = known.by_hash.get(&hash).and_then(Weak::upgrade)
            && *same == value
        {
            return same;
        }
        if known.by_hash.len() >= known.sweep_at {
            known.by_hash.retain(|_, value| value.strong_count() > 0);
            known.sweep_at = known.by_hash.len() + known.by_hash.len() / 8 + 1;
        }
        let value = Arc::new(value);
        known.by_hash.insert(hash, Arc::downgrade(&value));
        value
    }
}
