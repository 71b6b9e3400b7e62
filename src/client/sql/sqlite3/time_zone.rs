//! Refuses SQL of `quorlite sqlite3` that would use the server's time zone in place of the
//! script's.
//!
//! The date modifiers `'localtime'` and `'utc'` use the zone of the process that runs the SQL. With
//! the real `sqlite3` that is the script, and here it is the leader. A statement that uses one of
//! them, itself or through a view, a trigger or a default value, runs only if the zones are equal.
//!
//! A server in a container may have a zone's name but not its rules. The zones are therefore
//! compared by their offsets, which the server calculates with `'localtime'` itself.

use jiff::Timestamp;

use crate::client::failure::Failure;
use crate::client::sender::InputStatement;
use crate::client::session::Session;
use crate::client::sql::catalog::query_as_text;
use crate::client::sql::level::ReadLevelOptions;
use crate::engine::sql::class::StatementClass;
use crate::engine::sql::lexer::{Kind, Token, non_blank};
use crate::recovery::restore::local_zone;

const MODIFIERS: [&str; 2] = ["localtime", "utc"];

const DATE_FUNCTIONS: [&str; 6] =
    ["date", "datetime", "julianday", "strftime", "time", "unixepoch"];

/// The offsets are compared once a week from 1970 to 2037. SQLite maps other years to these.
const WEEK_SECONDS: i64 = 7 * 24 * 3600;
const WEEKS: i64 = 3548;

/// Returns the whole schema if a part of it may have a modifier, and otherwise nothing.
const SCHEMA: &str = "SELECT type, tbl_name, sql FROM sqlite_schema WHERE sql NOT NULL AND EXISTS\
    (SELECT 1 FROM sqlite_schema WHERE sql LIKE '%localtime%' OR sql LIKE '%utc%')";

/// What one call has learned from the server. Each fact is fetched when it is first needed.
#[derive(Default)]
pub(in crate::client::sql) struct ZoneCheck {
    is_same_zone: Option<bool>,
    dependents: Option<Vec<Dependent>>,
}

/// A table or view whose definition uses the zone.
#[derive(PartialEq)]
struct Dependent {
    name: String,
    part: DependentPart,
}

#[derive(Clone, Copy, PartialEq)]
enum DependentPart {
    Default,
    Trigger,
    View,
}

impl ZoneCheck {
    /// Returns the failure for a statement that must not run because the zones differ.
    pub(in crate::client::sql) fn refusal(
        &mut self,
        session: &mut Session,
        statement: &InputStatement,
    ) -> Result<Option<Failure>, Failure> {
        if self.is_same_zone == Some(true) {
            return Ok(None);
        }
        let InputStatement { sql, class, .. } = statement;
        let user = if has_modifier(sql, statement.arguments.as_deref().unwrap_or_default()) {
            "this statement".to_owned()
        } else if let Some(Dependent { name, part }) = self.dependent(session, sql, *class)? {
            match part {
                DependentPart::Default => format!("a default value of {name}"),
                DependentPart::Trigger => format!("a trigger on {name}"),
                DependentPart::View => format!("the view {name}"),
            }
        } else {
            return Ok(None);
        };
        let is_same = self.is_same_zone.map_or_else(|| is_server_zone_local(session), Ok)?;
        self.is_same_zone = Some(is_same);
        Ok((!is_same).then(|| {
            Failure::usage(format!(
                "{user} uses 'localtime' or 'utc', and the server's time zone is not this \
                 script's: set TZ to the same zone for the nodes and for the script"
            ))
        }))
    }

    /// Fails for the dot-commands that build SQL from their arguments, as `refusal` would for it.
    pub(in crate::client::sql) fn check_command(
        &mut self,
        session: &mut Session,
        name: &str,
        words: &[String],
    ) -> Result<(), Failure> {
        let sql = match (name, words) {
            ("parameter", [_, _, value]) => format!("SELECT {value}"),
            ("import", [.., table]) => format!("INSERT INTO \"{table}\""),
            _ => return Ok(()),
        };
        self.refusal(session, &InputStatement::new(sql, 1))?.map_or(Ok(()), Err)
    }

    fn dependent(
        &mut self,
        session: &mut Session,
        sql: &str,
        class: StatementClass,
    ) -> Result<Option<&Dependent>, Failure> {
        if !class.changes_rows() && !non_blank(sql).any(|token| token.is_word("FROM")) {
            return Ok(None);
        }
        if self.dependents.is_none() {
            let schema = query_as_text(session, SCHEMA, &ReadLevelOptions::default())?;
            self.dependents = Some(dependents(&schema));
        }
        Ok(self.dependents.iter().flatten().find(|dependent| dependent.is_used_by(sql, class)))
    }
}

impl Dependent {
    fn is_used_by(&self, sql: &str, class: StatementClass) -> bool {
        let applies = match self.part {
            DependentPart::Default => class == StatementClass::Insert,
            DependentPart::Trigger => class.changes_rows(),
            DependentPart::View => true,
        };
        let is_name = |name: String| name.eq_ignore_ascii_case(&self.name);
        applies && non_blank(sql).filter_map(|token| token.unquoted()).any(is_name)
    }
}

/// Finds the objects that use the zone, directly or through each other, in the rows of [`SCHEMA`].
fn dependents(schema: &[Vec<String>]) -> Vec<Dependent> {
    let mut found = Vec::<Dependent>::new();
    loop {
        let next = schema.iter().find_map(|row| {
            let [kind, name, sql] = &row[..] else { return None };
            let (part, acts_as) = match kind.as_str() {
                "trigger" => (DependentPart::Trigger, StatementClass::Insert),
                "view" => (DependentPart::View, StatementClass::Query),
                _ => (DependentPart::Default, StatementClass::Create),
            };
            let object = Dependent { name: name.clone(), part };
            let is_indirect = |other: &Dependent| {
                other.name != *name
                    && part != DependentPart::Default
                    && other.is_used_by(sql, acts_as)
            };
            let is_new = !found.contains(&object);
            (is_new && (has_modifier(sql, "") || found.iter().any(is_indirect))).then_some(object)
        });
        let Some(next) = next else { return found };
        found.push(next);
    }
}

/// Whether a call of a date function in `sql` contains a modifier, or a parameter that may be one.
/// `arguments` holds the values of the parameters as JSON.
fn has_modifier(sql: &str, arguments: &str) -> bool {
    let is_any = |name: &str, list: &[&str]| list.iter().any(|one| one.eq_ignore_ascii_case(name));
    let is_bound = arguments.split('"').any(|text| is_any(text, &MODIFIERS));
    let is_modifier = |token: &Token<'_>| match token.kind {
        Kind::Text | Kind::Quoted => token.name().is_some_and(|text| is_any(text, &MODIFIERS)),
        _ => is_bound && token.text.starts_with([':', '@', '$', '?']),
    };
    // The number of open parentheses, counted from that of the outermost date function.
    let (mut depth, mut follows_function) = (0_usize, false);
    non_blank(sql).any(|token| {
        if token.is_sign("(") && (follows_function || depth > 0) {
            depth += 1;
        } else if token.is_sign(")") {
            depth = depth.saturating_sub(1);
        }
        follows_function = token.name().is_some_and(|name| is_any(name, &DATE_FUNCTIONS));
        depth > 0 && is_modifier(&token)
    })
}

fn is_server_zone_local(session: &mut Session) -> Result<bool, Failure> {
    let Some(zone) = local_zone() else { return Ok(false) };
    let sql = format!(
        "WITH RECURSIVE weeks(at) AS (VALUES(0) UNION ALL SELECT at + {WEEK_SECONDS} FROM weeks \
         LIMIT {WEEKS}) \
         SELECT group_concat(unixepoch(at, 'unixepoch', 'localtime') - at) FROM weeks"
    );
    let times = (0..WEEKS).filter_map(|week| Timestamp::from_second(week * WEEK_SECONDS).ok());
    let offsets: Vec<_> = times.map(|time| zone.to_offset(time).seconds().to_string()).collect();
    Ok(query_as_text(session, &sql, &ReadLevelOptions::default())? == [[offsets.join(",")]])
}
