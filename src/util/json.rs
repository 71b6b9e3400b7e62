//! `json!` with less code for objects.
//!
//! The macro of `serde_json` expands each field to about 250 bytes of machine code, and we have a
//! thousand fields. This one makes a call for each, and leaves all other values to that macro.

use serde::Serialize;
use serde_json::{Map, Value};

/// Like [`serde_json::json!`]. A key of several tokens needs parentheses.
macro_rules! json {
    (@fields $object:ident) => {};
    (@fields $object:ident $key:tt: null $(, $($rest:tt)*)?) => {
        json!(@fields $object $key: (), $($($rest)*)?)
    };
    (@fields $object:ident $key:tt: [$($items:tt)*] $(, $($rest:tt)*)?) => {
        $crate::util::json::put_value(&mut $object, &$key, json!([$($items)*]));
        json!(@fields $object $($($rest)*)?)
    };
    (@fields $object:ident $key:tt: {$($fields:tt)*} $(, $($rest:tt)*)?) => {
        $crate::util::json::put_value(&mut $object, &$key, json!({$($fields)*}));
        json!(@fields $object $($($rest)*)?)
    };
    (@fields $object:ident $key:tt: $value:expr $(, $($rest:tt)*)?) => {
        $crate::util::json::put(&mut $object, &$key, &$value);
        json!(@fields $object $($($rest)*)?)
    };
    ({$($fields:tt)+}) => {{
        let mut object = serde_json::Map::new();
        json!(@fields object $($fields)+);
        serde_json::Value::Object(object)
    }};
    ({}) => { serde_json::json!({}) };
    (null) => { serde_json::Value::Null };
    ([$($items:tt)*]) => { serde_json::json!([$($items)*]) };
    ($value:expr) => { $crate::util::json::value(&$value) };
}
pub(crate) use json;

#[inline(never)]
pub(crate) fn value<T: Serialize + ?Sized>(value: &T) -> Value {
    serde_json::json!(value)
}

#[inline(never)]
pub(crate) fn put<T: Serialize + ?Sized>(object: &mut Map<String, Value>, key: &str, field: &T) {
    put_value(object, key, value(field));
}

#[inline(never)]
pub(crate) fn put_value(object: &mut Map<String, Value>, key: &str, field: Value) {
    object.insert(key.to_owned(), field);
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    #[test]
    fn the_values_are_those_of_serde_json() {
        macro_rules! assert_same {
            ($($text:tt)+) => { $(assert_eq!(json!($text), serde_json::json!($text));)+ };
        }
        let (key, cell) = ("k", RefCell::new(7));
        assert_same!(null true 1.5 key {} [] [null, { "a": 1 }]);
        assert_same!({ "a": null, "b": [1, null], "c": { "d": {}, "e": null }, key: -1, });
        assert_same!({ "a": 1, "a": None::<u8>, "b": key[1..], (key.repeat(2)): f64::NAN });
        // A lock in one field is released before the next.
        assert_same!({ "a": *cell.borrow_mut(), "b": *cell.borrow_mut() });
    }
}
