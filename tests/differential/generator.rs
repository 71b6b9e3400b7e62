//! Generates the random requests of the differential test by expanding the rules in `grammar`.

use quorlite::replication::command::{Parameters, Statement, Value};

use super::grammar::{FIXED, RULES};
use crate::support::Random;

/// The statements of one HTTP request.
#[derive(Clone, Debug)]
pub(super) struct Request {
    pub(super) statements: Vec<Statement>,
    pub(super) transaction: bool,
}

pub(super) struct Generator {
    random: Random,
    has_virtual_tables: bool,
    /// The table that `{T}` stands for.
    table: String,
    parameters: Vec<Value>,
}

impl Generator {
    pub(super) fn new(seed: u64) -> Self {
        let (table, parameters) = (String::new(), Vec::new());
        Self { random: Random(seed), has_virtual_tables: seed.is_multiple_of(3), table, parameters }
    }

    pub(super) fn below(&mut self, bound: usize) -> usize {
        usize::try_from(self.random.below(bound as u64)).unwrap()
    }

    /// Returns the request that creates the initial schema and inserts some rows.
    pub(super) fn setup(&mut self) -> Request {
        let mut statements = self.statements(FIXED);
        for table in ["t0", "t1", "t2", "t3"] {
            statements.extend(self.statements(&format!("CREATE TABLE {table}{{body}}")));
        }
        if self.has_virtual_tables {
            statements.extend(self.statements("{create_virtual}"));
        }
        for (text, times) in [("{index}", 4), ("{insert}", 12), ("{trigger}", 2), ("{view}", 1)] {
            (0..times).for_each(|_| statements.extend(self.statements(text)));
        }
        Request { statements, transaction: false }
    }

    pub(super) fn write(&mut self) -> Request {
        let (text, transaction) = match self.below(20) {
            0 | 1 => ("{alone}", false),
            2 => ("{statement};; {statement};; {statement}", true),
            3..7 if self.has_virtual_tables => ("{change_virtual};; {read_virtual}", false),
            7 if self.has_virtual_tables => ("{change_virtual};; {statement}", true),
            8..12 => ("{statement};; {statement}", false),
            _ => ("{statement}", false),
        };
        Request { statements: self.statements(text), transaction }
    }

    pub(super) fn read(&mut self) -> Request {
        let is_search = self.has_virtual_tables && self.below(3) == 0;
        let text = if is_search { "{read_virtual}" } else { "{read}" };
        let statements = self.statements(text);
        // Unlike a write, a query request continues after a failure in its transaction, so only
        // single statements get a transaction.
        Request { transaction: statements.len() == 1 && self.below(4) == 0, statements }
    }

    /// Expands every `{rule}` in `text`.
    pub(super) fn text(&mut self, mut text: &str) -> String {
        let mut expanded = String::new();
        while let Some((before, rest)) = text.split_once('{') {
            let (name, rest) = rest.split_once('}').unwrap();
            expanded = expanded + before + &self.rule(name);
            text = rest;
        }
        expanded + text
    }

    fn statements(&mut self, text: &str) -> Vec<Statement> {
        self.table = self.rule("table");
        let text = self.text(text);
        let mut statement = |sql: &str| {
            let values = self.parameters.drain(..sql.matches('?').count()).collect();
            Statement { sql: sql.trim().to_owned(), parameters: Parameters::Positional(values) }
        };
        text.split(";;").map(&mut statement).collect()
    }

    fn rule(&mut self, name: &str) -> String {
        if name == "T" {
            return self.table.clone();
        }
        if let Some(name) = name.strip_prefix('?') {
            let literal = self.rule(name);
            self.parameters.push(parse_literal(&literal));
            return "?".to_owned();
        }
        let matching = RULES.iter().find(|(rule, _)| *rule == name);
        let (_, alternatives) = matching.unwrap_or_else(|| panic!("no rule is named {name}"));
        let alternative = alternatives[self.below(alternatives.len())];
        self.text(alternative)
    }
}

fn parse_literal(literal: &str) -> Value {
    match literal.as_bytes() {
        b"NULL" => Value::Null,
        b"x'6162'" => Value::Blob(b"ab".to_vec()),
        [b'\'', ..] => Value::Text(literal[1..literal.len() - 1].replace("''", "'")),
        _ => literal.parse().map_or_else(|_| Value::Real(literal.parse().unwrap()), Value::Integer),
    }
}
