//! Collects into a `BTreeMap` or `BTreeSet` by inserting.
//!
//! `collect` sorts first, and that code is compiled again for each call, with about 7 kB. It is
//! still the better way for very many items, such as the pages of a database.

use serde_json::Value;

pub(crate) trait CollectTree: Iterator + Sized {
    fn collect_tree<T: Default + Extend<Self::Item>>(self) -> T {
        let mut tree = T::default();
        tree.extend(self);
        tree
    }

    fn collect_object<K: Into<String>, V: Into<Value>>(self) -> Value
    where
        Self: Iterator<Item = (K, V)>,
    {
        Value::Object(self.map(|(key, value)| (key.into(), value.into())).collect_tree())
    }
}

impl<I: Iterator> CollectTree for I {}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn the_last_value_of_a_key_stays_as_with_collect() {
        let pairs = [("b", 1), ("a", 2), ("b", 3)];
        assert_eq!(pairs.into_iter().collect_tree::<BTreeMap<_, _>>(), BTreeMap::from(pairs));
        assert_eq!(pairs.into_iter().collect_object(), Value::from_iter(pairs));
    }
}
