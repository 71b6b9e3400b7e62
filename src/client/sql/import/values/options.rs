//! The options of `import` that decide how a field is read, and their help text.

/// The paragraphs about values in the help text of `import`.
pub(in crate::client::sql::import) const HELP: &str = "\
A CSV field is converted for the declared type of its column: 1.234,50 to a number, t or FALSE to 1
or 0, 23.11.2024 to 2024-11-23, and \\x01ff to a blob. A value that is ambiguous or does not fit its
column is refused. An empty unquoted field is NULL, and \"\" is empty text. With --null TEXT, unquoted
TEXT is NULL instead. JSON values keep their types, so `query --format jsonl` makes an exact copy.";

#[derive(Clone, Debug, Default, clap::Args)]
pub(in crate::client::sql::import) struct ValueOptions {
    /// The decimal separator [default: detected in a file; a stream with commas needs this option]
    #[arg(long, value_name = "SIGN")]
    pub(in crate::client::sql::import) decimal: Option<Decimal>,
    /// The order of day and month in a date such as 03/04/2024 [default: as the column shows it]
    #[arg(long, value_name = "ORDER")]
    pub(super) date_order: Option<DateOrder>,
    /// How to treat a value that does not fit its column, such as n/a among numbers [default:
    /// refuse it]
    #[arg(long, value_name = "WHAT")]
    pub(in crate::client::sql::import) misfits: Option<MismatchPolicy>,
    /// The unquoted text that stands for NULL
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    pub(in crate::client::sql::import) null: String,
}

impl ValueOptions {
    /// Returns the name of an option that was given and applies only to CSV, if there is one.
    pub(in crate::client::sql::import) fn csv_option(&self) -> Option<&'static str> {
        let options = [(self.decimal.is_some(), "--decimal"), (!self.null.is_empty(), "--null")];
        options.into_iter().find_map(|(is_given, name)| is_given.then_some(name))
    }
}

/// The decimal separator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(in crate::client::sql::import) enum Decimal {
    /// 1.234,50
    Comma,
    /// 1,234.50
    Point,
    /// Do not convert numbers; a column without a type gets text
    AsIs,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum DateOrder {
    /// 03/04/2024 is 3 April
    Dmy,
    /// 03/04/2024 is 4 March
    Mdy,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(in crate::client::sql::import) enum MismatchPolicy {
    /// Store NULL
    Null,
    /// Store the value unchanged
    Keep,
}
