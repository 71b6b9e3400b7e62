//! Finds the places where the type of each parameter matters, from the outline of a statement.
//!
//! The outline is a program for a stack machine. Each entry of the stack is a row of [`Operand`]s,
//! and a scalar is a row of one. An operand holds the parameters that it may equal, so a parameter
//! is followed through `coalesce()`, CASE, subqueries and views until a step uses it.
//!
//! | step | takes | leaves |
//! |---|---|---|
//! | `parameter`, `string`, `null`, `column` | nothing | the value |
//! | `call`, `cast`, `case` | the arguments; operators are reported as calls | the result |
//! | `equal`, `less`, `in` | a row, and the rows that it is compared with | a number |
//! | `row` | scalars | their row |
//! | `field` | a row, or else it reads the top one | one of its values |
//! | `union`, `union all` | two rows | the row of the compound |
//! | `source` | nothing; a cursor now reads the top row | nothing |
//! | `store` | a row, and the columns that receive it | nothing |
//! | `sort`, `show`, `drop` | rows that are sorted, returned or unused | nothing |

use std::collections::{BTreeMap, BTreeSet};

use super::functions::{self, Signature};
use super::read_number;
use crate::engine::run::raw::OutlineStep;

/// What one place in a statement does with a value.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Use {
    /// Compares it with a number, without converting it.
    Number,
    /// Compares it with text, without converting it.
    Text,
    ConvertedToNumber,
    ConvertedToText,
    /// The type matters, but the statement does not tell which is meant.
    Unknown,
    /// Passes it on to the user, for whom either type will do.
    Shown,
    /// Tests whether it is less or greater than a number, which is meaningless for a word.
    OrderedAmongNumbers,
    /// Tests whether it is less or greater than calculated text. For a number either order may be
    /// meant: `strftime('%H', at) < ?` is true for every hour if 9 is text.
    OrderedAmongTexts,
    /// Tests whether it is less or greater than something that may be a number.
    OrderedAmongUnknown,
    /// Calculates text from it, and tests whether that is less or greater than a number. The
    /// result is the same for every value.
    TextAmongNumbers,
}

/// All uses of one value.
#[derive(Default)]
pub(super) struct ParameterUses {
    /// The parameter as it is written in the SQL.
    pub(super) name: String,
    pub(super) all: BTreeSet<Use>,
    /// The words for which the statement tests the value, as in `?1 = 'all' OR price < ?1`.
    pub(super) special_values: BTreeSet<String>,
}

/// The type of an expression, apart from the parameters that it may equal.
#[derive(Clone, Copy, Default, PartialEq)]
pub(super) enum Type {
    /// It is NULL or a parameter.
    #[default]
    Open,
    Number,
    /// A column such as DATETIME, which converts numbers but usually holds other text.
    NumberOrWord,
    Text,
    Unknown,
}

impl Type {
    /// `affinity` is one of SQLite's codes `SQLITE_AFF_*`.
    fn from_affinity(affinity: u8, declared: &str) -> Self {
        let is_amount = |word: &&str| declared.to_ascii_uppercase().starts_with(word);
        match affinity {
            b'B' => Self::Text,
            b'C' if !["DEC", "NUM", "MONEY"].iter().any(is_amount) => Self::NumberOrWord,
            b'C'..=b'F' => Self::Number,
            _ => Self::Unknown,
        }
    }

    fn or(self, other: Self) -> Self {
        match (self, other) {
            (Self::Open, one) | (one, Self::Open) => one,
            _ if self == other => self,
            (Self::Number | Self::NumberOrWord, Self::Number | Self::NumberOrWord) => {
                Self::NumberOrWord
            }
            _ => Self::Unknown,
        }
    }

    /// The use of a value that meets this type.
    fn to_use(self, converts: bool) -> Use {
        match self {
            Self::Number | Self::NumberOrWord if converts => Use::ConvertedToNumber,
            Self::Number | Self::NumberOrWord => Use::Number,
            Self::Text if converts => Use::ConvertedToText,
            Self::Text => Use::Text,
            Self::Open | Self::Unknown => Use::Unknown,
        }
    }
}

/// What is known about the value of an expression.
#[derive(Clone, Default)]
struct Operand {
    parameters: BTreeSet<String>,
    /// The parameters from which this text is calculated. The value is true if the text keeps the
    /// parameter's spelling, as with `trim()`, and false if it interprets it, as with `date()`.
    ingredients: BTreeMap<String, bool>,
    kind: Type,
    /// Whether SQLite converts a value that is compared with this one or stored in it.
    has_affinity: bool,
    /// The text of a string literal that does not spell a number.
    word: Option<String>,
}

type Row = Vec<Operand>;

impl Operand {
    fn from_type(kind: Type) -> Self {
        Self { kind, ..Self::default() }
    }

    /// Returns an operand that equals any one of `choices`.
    fn any_of(choices: impl IntoIterator<Item = Self>) -> Self {
        choices.into_iter().fold(Self::default(), |mut all, mut choice| {
            // Extend the larger set, because VALUES can have thousands of rows.
            if all.parameters.len() < choice.parameters.len() {
                std::mem::swap(&mut all.parameters, &mut choice.parameters);
            }
            all.parameters.extend(choice.parameters);
            all.ingredients.extend(choice.ingredients);
            Self { kind: all.kind.or(choice.kind), ..all }
        })
    }
}

/// The stack machine.
#[derive(Default)]
pub(super) struct UseFinder {
    /// Whether values are given by name. `:a` and `@a` then share one.
    is_named: bool,
    stack: Vec<Row>,
    /// The row of each subquery or view in a FROM clause, by its cursor.
    sources: BTreeMap<i32, Row>,
    uses: BTreeMap<String, ParameterUses>,
}

impl UseFinder {
    pub(super) fn new(is_named: bool) -> Self {
        Self { is_named, ..Self::default() }
    }

    pub(super) fn into_uses(self) -> BTreeMap<String, ParameterUses> {
        self.uses
    }

    pub(super) fn follow(&mut self, step: &OutlineStep<'_>) {
        let rows = self.stack.split_off(self.stack.len().saturating_sub(step.operands));
        let (first, last) = (rows.first().into_iter().flatten(), rows.last().into_iter().flatten());
        match step.op {
            "drop" => {}
            "show" => first.for_each(|value| self.record(value, Use::Shown)),
            "sort" => rows.iter().flatten().for_each(|value| self.sort(value)),
            "source" => {
                self.sources.insert(step.cursor, self.stack.last().cloned().unwrap_or_default());
            }
            "store" => first.zip(last).for_each(|(value, column)| match column.kind {
                Type::Open => self.record(value, Use::Shown),
                kind => self.record(value, kind.to_use(column.has_affinity)),
            }),
            "row" => self.stack.push(rows.into_iter().flatten().collect()),
            "union" | "union all" => {
                let [left, right] = <[Row; 2]>::try_from(rows).unwrap_or_default();
                let row: Row =
                    left.into_iter().zip(right).map(|(a, b)| Operand::any_of([a, b])).collect();
                if step.op == "union" {
                    let typed = row.iter().filter(|value| value.kind != Type::Open);
                    typed.for_each(|value| self.sort(value));
                }
                self.stack.push(row);
            }
            _ => {
                let value = self.evaluate(step, rows);
                self.stack.push(vec![value]);
            }
        }
    }

    /// Follows a step that leaves a scalar.
    fn evaluate(&mut self, step: &OutlineStep<'_>, rows: Vec<Row>) -> Operand {
        let field = |row: Option<&Row>| row?.get(usize::try_from(step.number).ok()?).cloned();
        let converting = |declared| Operand {
            has_affinity: true,
            ..Operand::from_type(Type::from_affinity(step.affinity, declared))
        };
        match step.op {
            "parameter" => {
                let name = step.text.get(1..).filter(|_| self.is_named);
                let key = name.map_or_else(|| step.number.to_string(), str::to_owned);
                step.text.clone_into(&mut self.uses.entry(key.clone()).or_default().name);
                Operand { parameters: [key].into(), ..Operand::default() }
            }
            "string" => Operand {
                word: read_number(step.text).is_none().then(|| step.text.to_owned()),
                ..Operand::from_type(Type::Text)
            },
            "null" => Operand::default(),
            "column" => {
                field(self.sources.get(&step.cursor)).unwrap_or_else(|| converting(step.text))
            }
            "field" => field(rows.first().or(self.stack.last())).unwrap_or_default(),
            "cast" => {
                let result = converting("NUMERIC");
                // A cast to BLOB takes the bytes of the text.
                let input = if result.kind == Type::Unknown { Type::Text } else { result.kind };
                rows.iter().flatten().for_each(|value| self.record(value, input.to_use(true)));
                result
            }
            "equal" | "less" | "in" => {
                let mut rows = rows.into_iter();
                let left = rows.next().unwrap_or_default();
                for (one, mut other) in rows.flat_map(|row| left.iter().zip(row)) {
                    other.has_affinity &= step.op != "in";
                    self.compare(one, &other, step.op == "less");
                }
                Operand::from_type(Type::Number)
            }
            "case" => {
                // A row value is followed as any one of its fields.
                let scalar = |row: Row| row.into_iter().reduce(|a, b| Operand::any_of([a, b]));
                let mut values = rows.into_iter().filter_map(scalar);
                let base = values.next().unwrap_or_default();
                self.choice(values.collect(), Some(&base))
            }
            _ => self.call(functions::signature(step.text), rows.into_iter().flatten().collect()),
        }
    }

    fn call(&mut self, signature: Signature, mut arguments: Row) -> Operand {
        match signature {
            Signature::Fixed { first, repeated, result } => {
                let mut result = Operand::from_type(result);
                let uses = first.iter().chain(repeated.iter().cycle());
                for (value, used) in arguments.into_iter().zip(uses) {
                    self.record(&value, *used);
                    if result.kind == Type::Text {
                        let direct = value.parameters.into_iter().map(|key| (key, true));
                        for (key, is_spelt) in direct.chain(value.ingredients) {
                            *result.ingredients.entry(key).or_default() |=
                                is_spelt && *used == Use::ConvertedToText;
                        }
                    }
                }
                result
            }
            Signature::AnyArgument => Operand::any_of(arguments),
            Signature::Choice => self.choice(arguments, None),
            Signature::Extreme => {
                let result = Operand::any_of(arguments);
                self.sort(&result);
                if result.kind != Type::Text {
                    self.order(&result, result.kind, false);
                }
                result
            }
            Signature::NullIf => {
                arguments.iter_mut().for_each(|value| value.has_affinity = false);
                if let [one, other] = &arguments[..] {
                    self.compare(one, other, false);
                }
                Operand::any_of(arguments.into_iter().take(1))
            }
            Signature::FromOtherRow => {
                if arguments.len() > 1 {
                    let offset = arguments.remove(1);
                    self.record(&offset, Use::ConvertedToNumber);
                }
                Operand::any_of(arguments)
            }
        }
    }

    /// Follows CASE. `values` holds pairs of a test and a result, and then any ELSE.
    fn choice(&mut self, values: Row, base: Option<&Operand>) -> Operand {
        let (count, mut results) = (values.len(), Vec::new());
        for (index, value) in values.into_iter().enumerate() {
            match base {
                _ if index % 2 == 1 || index + 1 == count => results.push(value),
                Some(base) => self.compare(base, &value, false),
                None => self.record(&value, Use::ConvertedToNumber),
            }
        }
        Operand::any_of(results)
    }

    fn compare(&mut self, left: &Operand, right: &Operand, is_ordered: bool) {
        for (value, other) in [(left, right), (right, left)] {
            let is_null = other.kind == Type::Open && other.parameters.is_empty();
            if !is_ordered && let Some(word) = other.word.as_ref() {
                // No number equals a word, whatever type the number gets.
                for key in &value.parameters {
                    self.uses.entry(key.clone()).or_default().special_values.insert(word.clone());
                }
            } else if !is_null {
                let kind = if other.kind == Type::Open { value.kind } else { other.kind };
                self.record(value, kind.to_use(other.has_affinity));
                if is_ordered {
                    self.order(value, kind, other.has_affinity);
                }
            }
        }
    }

    /// Follows a test of whether `value` is less or greater than an expression of type `kind`.
    fn order(&mut self, value: &Operand, kind: Type, has_affinity: bool) {
        match kind {
            Type::Number => self.record(value, Use::OrderedAmongNumbers),
            Type::NumberOrWord | Type::Unknown => self.record(value, Use::OrderedAmongUnknown),
            Type::Text if !has_affinity => self.record(value, Use::OrderedAmongTexts),
            Type::Text | Type::Open => {}
        }
        for (key, is_spelt) in &value.ingredients {
            let uses: &[Use] = match kind {
                Type::Number if !has_affinity => &[Use::TextAmongNumbers],
                Type::Number | Type::NumberOrWord if *is_spelt => &[Use::OrderedAmongUnknown],
                Type::Unknown if *is_spelt => &[Use::OrderedAmongUnknown, Use::OrderedAmongTexts],
                _ => &[],
            };
            self.uses.entry(key.clone()).or_default().all.extend(uses);
        }
    }

    /// Follows a comparison of an expression with its own values in other rows.
    fn sort(&mut self, value: &Operand) {
        if value.kind != Type::Open || value.parameters.len() > 1 {
            self.record(value, value.kind.to_use(false));
        }
    }

    fn record(&mut self, value: &Operand, used: Use) {
        for key in &value.parameters {
            self.uses.entry(key.clone()).or_default().all.insert(used);
        }
    }
}
