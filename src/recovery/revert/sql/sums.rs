//! Repeats later additions on the old value of a cell, where that arithmetic is exact.
//!
//! It is exact for whole numbers below four trillion, and for halves, quarters and so on. Most
//! decimal fractions, such as 19.99, are not, so they conflict.

use rusqlite::types::ValueRef;

use crate::engine::compare::rows::is_identical;

/// Multiples of this number's inverse are added without rounding, up to [`EXACT_MAX`].
const EXACT_FRACTION: f64 = 1024.0;

/// 2^42. A floating-point number has 53 bits: 10 for the fraction, and one for a carry.
const EXACT_MAX: f64 = 4_398_046_511_104.0;

/// 2^33. Below this size, an amount with up to six decimal places leaves a fraction in an integer.
const COUNTER_MAX: f64 = 8_589_934_592.0;

/// Whether sums of such numbers are neither rounded nor able to overflow.
pub(super) fn is_exact(number: f64) -> bool {
    number.abs() < EXACT_MAX && (number * EXACT_FRACTION).fract() == 0.0
}

/// Returns the old value plus what has been added to the wrong one, or `None` if rounding, an
/// overflow or a value that is not a number may have hidden a part of the additions. The amounts
/// that the log shows must be exact. `has_unknown` says whether there are others.
pub(super) fn sum<'r>(values: [ValueRef<'r>; 3], has_unknown: bool) -> Option<ValueRef<'r>> {
    let bound = if has_unknown { COUNTER_MAX } else { EXACT_MAX };
    let [old, wrong, present] = values.map(|value| {
        let number = match value {
            #[expect(clippy::cast_precision_loss, reason = "a large number is rejected below")]
            ValueRef::Integer(number) => number as f64,
            ValueRef::Real(number) => number,
            _ => return None,
        };
        (number.abs() < bound).then_some(number)
    });
    let (old, wrong, present) = (old?, wrong?, present?);
    // What the wrong value has absorbed without a trace, a larger one would have absorbed too.
    let may_hide = has_unknown && wrong.abs().max(present.abs()) > old.abs();
    match values {
        [ValueRef::Integer(old), ValueRef::Integer(wrong), ValueRef::Integer(present)] => {
            Some(ValueRef::Integer(old + (present - wrong)))
        }
        _ if may_hide => None,
        [old, wrong, present] if is_identical(wrong, present) => Some(old),
        [ValueRef::Real(_), ValueRef::Real(_), ValueRef::Real(_)] => {
            let is_proved = [old, wrong, present].into_iter().all(is_exact);
            is_proved.then_some(ValueRef::Real(old + (present - wrong)))
        }
        _ => None,
    }
}
