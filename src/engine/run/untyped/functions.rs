//! What SQLite's functions do with their arguments, and which type they return. SQLite does not
//! record that. Nothing is assumed about a function that is not listed, such as an extension's.

use super::uses::Use::{ConvertedToNumber, ConvertedToText, Shown, Unknown};
use super::uses::{Type, Use};

/// How a function treats its arguments.
#[derive(Clone, Copy)]
pub(super) enum Signature {
    /// Uses its `first` arguments in these ways, and the others in the `repeated` ways in turn.
    Fixed { first: &'static [Use], repeated: &'static [Use], result: Type },
    /// Returns one of its arguments.
    AnyArgument,
    /// Takes pairs of a condition and a result, like CASE.
    Choice,
    /// Returns the least or the greatest argument.
    Extreme,
    /// Returns its first argument unless it equals the second.
    NullIf,
    /// Returns its first or third argument. The second counts rows.
    FromOtherRow,
}

/// `+` stands for all operators that calculate with numbers.
pub(super) fn signature(name: &str) -> Signature {
    let fixed = |first, repeated, result| Signature::Fixed { first, repeated, result };
    let name = name.to_ascii_lowercase();
    match name.replace("jsonb", "json").as_str() {
        "coalesce" | "first_value" | "ifnull" | "last_value" | "likelihood" | "likely"
        | "unlikely" => Signature::AnyArgument,
        "if" | "iif" => Signature::Choice,
        "max" | "min" => Signature::Extreme,
        "nullif" => Signature::NullIf,
        "lag" | "lead" | "nth_value" => Signature::FromOtherRow,
        "+" | "abs" | "acos" | "acosh" | "asin" | "asinh" | "atan" | "atan2" | "atanh" | "avg"
        | "bm25" | "ceil" | "ceiling" | "changes" | "cos" | "cosh" | "cume_dist" | "degrees"
        | "dense_rank" | "exp" | "floor" | "generate_series" | "last_insert_rowid" | "ln"
        | "log" | "log10" | "log2" | "mod" | "ntile" | "percent_rank" | "pi" | "pow" | "power"
        | "radians" | "random" | "rank" | "round" | "row_number" | "sign" | "sin" | "sinh"
        | "sqrt" | "sum" | "tan" | "tanh" | "total" | "total_changes" | "trunc" => {
            fixed(&[], &[ConvertedToNumber], Type::Number)
        }
        "median" | "percentile" | "percentile_cont" | "percentile_disc" => {
            fixed(&[], &[Use::Number], Type::Number)
        }
        "glob" | "instr" | "json_array_length" | "json_valid" | "length" | "like" | "match"
        | "octet_length" | "regexp" | "unicode" => fixed(&[], &[ConvertedToText], Type::Number),
        "count" | "julianday" | "unixepoch" => fixed(&[], &[Shown], Type::Number),
        "concat" | "concat_ws" | "group_concat" | "hex" | "lower" | "ltrim" | "replace"
        | "rtrim" | "soundex" | "string_agg" | "trim" | "unistr" | "upper" => {
            fixed(&[], &[ConvertedToText], Type::Text)
        }
        "current_date" | "current_time" | "current_timestamp" | "date" | "datetime" | "format"
        | "highlight" | "json" | "json_type" | "printf" | "quote" | "snippet" | "strftime"
        | "time" | "timediff" | "typeof" => fixed(&[], &[Shown], Type::Text),
        "substr" | "substring" => fixed(&[ConvertedToText], &[ConvertedToNumber], Type::Text),
        "char" => fixed(&[], &[ConvertedToNumber], Type::Text),
        "randomblob" | "zeroblob" => fixed(&[], &[ConvertedToNumber], Type::Unknown),
        "json_each" | "json_extract" | "json_tree" | "unhex" => {
            fixed(&[], &[ConvertedToText], Type::Unknown)
        }
        "json_group_object" | "json_object" => fixed(&[], &[Use::Text, Unknown], Type::Text),
        "->" | "json_array" | "json_group_array" | "json_insert" | "json_quote"
        | "json_replace" | "json_set" => fixed(&[], &[Unknown], Type::Text),
        _ => fixed(&[], &[Unknown], Type::Unknown),
    }
}
