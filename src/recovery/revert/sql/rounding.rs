//! Builds the SQL conditions that allow for the rounding of floating-point sums.
//!
//! Two sums of the same terms differ slightly if the terms were added in different orders, so they
//! are compared with a margin. A margin that is too small only causes a refusal, whereas one that
//! is too large hides a missing term.

/// The relative error allowed in a floating-point sum: about 4,500 rounding steps.
pub(super) const ROUNDING_MAX: f64 = 1e-12;

/// The relative error allowed in a small sum, which may have been rounded while it was much larger.
const CANCELLATION_MAX: f64 = 1e-9;

/// The most that `CANCELLATION_MAX` may add to a margin, so that it never hides an amount of money.
const CANCELLATION_MARGIN_MAX: f64 = 1e-6;

/// Above this, adding a hundredth of a cent may leave a floating-point number unchanged.
const ABSORBING_REAL: f64 = 1e12;

/// Above this, an integer loses its last digits as soon as a floating-point number is added to it.
const ABSORBING_INTEGER: f64 = 1e15;

/// Returns an expression for the largest difference between two sums that counts as rounding.
/// `magnitude` is an expression for their absolute value.
pub(super) fn margin(magnitude: &str) -> String {
    format!(
        "min({CANCELLATION_MAX:e}*max(1,{magnitude}),\
         {CANCELLATION_MARGIN_MAX:e}+{ROUNDING_MAX:e}*{magnitude})"
    )
}

/// Returns a condition for whether `value`, which has replaced `old`, is NULL or so large that it
/// hides later additions. A value of about the same size as `old` rounds them no more than `old`
/// would have.
pub(super) fn absorbs_additions(value: &str, old: &str) -> String {
    let size = format!("abs({value}+0.0)");
    format!(
        "({value} ISNULL OR {size}>{ABSORBING_INTEGER:e} OR {size}>{ABSORBING_REAL:e}
          AND {size}>1000*abs({old}+0.0) AND 'real' IN (typeof({value}),typeof({old})))"
    )
}
