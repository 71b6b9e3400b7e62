//! Formats floating-point numbers with exactly the digits that `sqlite3` 3.40 prints on x86-64, for
//! the emulated output modes.
//!
//! That program computes digits in extended precision, with 64-bit mantissas. Its last digits
//! differ from the exact ones, and from those of the SQLite version that is linked here. This
//! module therefore emulates that arithmetic with integers, and rounds every step in the same way.

/// Significant digits of a real that is shown as text.
pub(super) const SHORT_DIGITS: u8 = 15;

/// Significant digits of a real in SQL and JSON.
pub(super) const LONG_DIGITS: u8 = 20;

/// Half a unit of the last of `SHORT_DIGITS` digits, which is added to round the number. For
/// `LONG_DIGITS` the corresponding value is too small to survive the rounding to 64 bits.
const SHORT_HALF_UNIT: f64 = 5e-5 * 1e-10;

/// The number of fractional bits in the fixed-point form of a number below 10. They are enough to
/// represent `SHORT_HALF_UNIT` exactly.
const FRACTION_BITS: i32 = 120;

/// The positive number `mantissa * 2^exponent`. The mantissa has exactly 64 bits.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
struct ExtendedReal {
    exponent: i32,
    mantissa: u128,
}

impl ExtendedReal {
    fn new(mantissa: u128, exponent: i32) -> Self {
        let mantissa = rounded(mantissa);
        let zeros = mantissa.leading_zeros();
        Self { exponent: exponent + 64 - zeros.cast_signed(), mantissa: mantissa << zeros >> 64 }
    }

    fn from_f64(real: f64) -> Self {
        let bits = u128::from(real.to_bits());
        let biased = i32::try_from(bits >> 52).expect("12 bits remain");
        let mantissa = (bits & ((1 << 52) - 1)) | (u128::from(biased > 0) << 52);
        // 1075 is the exponent bias of an `f64`, 1023, plus its 52 fraction bits.
        Self::new(mantissa, biased.max(1) - 1075)
    }

    fn times(self, factor: f64) -> Self {
        let factor = Self::from_f64(factor);
        Self::new(self.mantissa * factor.mantissa, self.exponent + factor.exponent)
    }

    fn divided_by(self, other: Self) -> Self {
        let (top, bottom) = (self.mantissa << 64, other.mantissa);
        let rest = (top % bottom) << 8;
        // The lowest bit keeps an inexact quotient from looking like a tie.
        let quotient = ((top / bottom) << 8) | (rest / bottom) | u128::from(rest > 0);
        // The quotient was scaled by 64 + 8 bits.
        Self::new(quotient, self.exponent - other.exponent - 72)
    }

    fn fixed_point(self) -> u128 {
        self.mantissa << (self.exponent + FRACTION_BITS)
    }
}

/// Rounds to 64 significant bits. A tie goes to the even neighbour.
fn rounded(number: u128) -> u128 {
    match 64_u32.saturating_sub(number.leading_zeros()) {
        0 => number,
        extra => (number + (1 << (extra - 1)) - 1 + ((number >> extra) & 1)) >> extra << extra,
    }
}

/// Formats a real with at most `count` significant digits.
pub(super) fn format(real: f64, count: u8) -> String {
    let sign = if real < 0.0 { "-" } else { "" };
    if real == 0.0 || real.is_infinite() {
        return [sign, if real == 0.0 { "0.0" } else { "Inf" }].concat();
    }
    let (mut digits, power) = digits(real.abs(), count);
    let (mut point, mut suffix) = (1, String::new());
    if power < -4 || power >= i16::from(count) {
        suffix = format!("e{power:+03}");
    } else if power < 0 {
        digits.insert_str(0, &"0000"[..usize::from(power.unsigned_abs())]);
    } else {
        point += usize::from(power.unsigned_abs());
    }
    let (whole, fraction) = digits.split_at(point);
    format!("{sign}{whole}.{:0<1}{suffix}", fraction.trim_end_matches('0'))
}

/// Returns the first `count` digits of a positive number, and the power of ten of the first digit.
fn digits(size: f64, count: u8) -> (String, i16) {
    let (mut value, mut scale, mut power) =
        (ExtendedReal::from_f64(size), ExtendedReal::from_f64(1.0), 0);
    for (factor, step) in [(1e100, 100), (1e10, 10), (10.0, 1)] {
        while value >= scale.times(factor) {
            (scale, power) = (scale.times(factor), power + step);
        }
    }
    value = value.divided_by(scale);
    for (bound, factor, step) in [(1e-8, 1e8, 8), (1.0, 10.0, 1)] {
        while value < ExtendedReal::from_f64(bound) {
            (value, power) = (value.times(factor), power - step);
        }
    }
    let mut rest = value.fixed_point();
    if count == SHORT_DIGITS {
        rest = rounded(rest + ExtendedReal::from_f64(SHORT_HALF_UNIT).fixed_point());
    }
    if rest >> FRACTION_BITS >= 10 {
        (rest, power) =
            (ExtendedReal::new(rest, -FRACTION_BITS).times(0.1).fixed_point(), power + 1);
    }
    let mut digits = String::new();
    for _ in 0..count {
        digits
            .push(char::from(b'0' + u8::try_from(rest >> FRACTION_BITS).expect("it is below 10")));
        rest = rounded((rest & ((1 << FRACTION_BITS) - 1)) * 10);
    }
    (digits, power)
}
