//! Gives a result of Hrana the form that `/db/query` has for it.
//!
//! Hrana sends values as they are stored. A statement must print the same in and outside a session,
//! so this follows `api/encode/table`. A test compares the two in every format.

use std::sync::LazyLock;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use regex_lite::Regex;
use serde::Deserialize;
use serde_json::json;
use serde_json::value::RawValue;

use super::Step;
use crate::client::connection::Effect;
use crate::client::results::{Done, Place, Received};
use crate::utc;

/// The declared types, besides `text` and `json`, whose blobs are shown as text.
const TEXT_PREFIXES: [&str; 6] =
    ["varchar", "varying character", "nchar", "native character", "nvarchar", "clob"];

/// Larger integers in a column of dates are milliseconds.
const SECONDS_MAX: u64 = 1_000_000_000_000;

/// SQLite's dates. The groups are date, hour, minute, second, fraction and offset.
const MOMENT: &str = r"(?x) ^(\d{4}-\d\d-\d\d) (?:[T\x20] ([01]?\d|2[0-3]) : ([0-5]\d)
    (?: :([0-5]\d) (?:\.(\d{1,9})\d*)? ([+-](?:[01]\d|2[0-4]):[0-5]\d)? )? )? Z?$";

/// The parameters of `/db/query` that shape a result.
#[derive(Clone, Copy)]
pub(super) struct Form {
    blob_array: bool,
    stored: bool,
    exact: bool,
    lossless: bool,
    timings: bool,
}

#[derive(Deserialize)]
struct Yield<'a> {
    cols: Vec<Column>,
    #[serde(borrow)]
    rows: Vec<&'a RawValue>,
    affected_row_count: i64,
    last_insert_rowid: Option<&'a str>,
    query_duration_ms: Option<f64>,
}

#[derive(Deserialize)]
struct Column {
    name: String,
    decltype: Option<String>,
}

#[derive(Deserialize)]
struct Value<'a> {
    #[serde(rename = "type")]
    kind: &'a str,
    #[serde(borrow)]
    value: Option<&'a RawValue>,
    base64: Option<String>,
}

impl Form {
    pub(super) fn of(asked: &[String]) -> Form {
        let has = |name| asked.iter().flat_map(|it| it.split('&')).any(|it| it == name);
        let lossless = has("lossless");
        Form {
            blob_array: has("blob_array"),
            stored: has("stored"),
            exact: lossless || has("exact"),
            lossless,
            timings: has("timings"),
        }
    }
}

/// Reads a statement's result, and keeps `last_insert_id` up to date. `None` if it is malformed.
pub(super) fn step(raw: &RawValue, form: Form, last_insert_id: &mut Option<i64>) -> Option<Step> {
    let found: Yield<'_> = serde_json::from_str(raw.get()).ok()?;
    if let Some(id) = found.last_insert_rowid {
        *last_insert_id = Some(id.parse().ok()?);
    }
    let seconds = found.query_duration_ms.filter(|_| form.timings).map(|time| time / 1000.0);
    if found.cols.is_empty() {
        let rows_affected = Some(found.affected_row_count);
        return Some(Step::Done(Done { last_insert_id: *last_insert_id, rows_affected, seconds }));
    }
    let declared = |column: &Column| column.decltype.as_deref().unwrap_or("").to_ascii_lowercase();
    let declared: Vec<String> = found.cols.iter().map(declared).collect();
    let (mut types, mut values) = (declared.clone(), String::new());
    for (number, row) in found.rows.iter().enumerate() {
        let row: Vec<Value<'_>> = serde_json::from_str(row.get()).ok()?;
        values.push_str(if number == 0 { "[" } else { ",[" });
        for (place, value) in row.iter().enumerate() {
            values.push_str(if place == 0 { "" } else { "," });
            values.push_str(&cell(value, declared.get(place)?, form)?);
            if number == 0 && types[place].is_empty() && value.kind != "null" {
                types[place] = value.kind.replace("float", "real");
            }
        }
        values.push(']');
    }
    let names: Vec<&str> = found.cols.iter().map(|column| column.name.as_str()).collect();
    let time = seconds.map_or_else(String::new, |seconds| format!(r#","time":{seconds}"#));
    let text = format!(
        r#"{{"results":[{{"columns":{},"types":{},"lossless":{}{time},"values":[{values}]}}]}}"#,
        json!(names),
        json!(types),
        form.lossless
    );
    Some(Step::Rows(Received::of_part(text.into_bytes(), Effect::None, Place::default())))
}

/// Returns the JSON of one value.
fn cell(value: &Value<'_>, declared: &str, form: Form) -> Option<String> {
    let is_rewritten = !form.stored && !form.exact;
    let is_moment = is_rewritten && ["date", "datetime", "timestamp"].contains(&declared);
    let raw = value.value.map(RawValue::get);
    Some(match value.kind {
        "null" => "null".to_owned(),
        "integer" => {
            let integer: i64 = raw?.trim_matches('"').parse().ok()?;
            let unit = if integer.unsigned_abs() > SECONDS_MAX { 1_000_000 } else { 1_000_000_000 };
            match is_moment.then(|| utc::rfc3339(i128::from(integer) * unit)).flatten() {
                Some(moment) => json!(moment).to_string(),
                None if is_rewritten && declared == "boolean" => (integer > 0).to_string(),
                None => integer.to_string(),
            }
        }
        "float" => real(raw?.parse().ok()?, form),
        "text" => match is_moment.then(|| moment(raw?.trim_matches('"'))).flatten() {
            Some(moment) => json!(moment).to_string(),
            None => raw?.to_owned(),
        },
        "blob" => {
            let bytes = STANDARD_NO_PAD.decode(value.base64.as_ref()?).ok()?;
            let is_text = ["text", "json"].contains(&declared)
                || TEXT_PREFIXES.iter().any(|prefix| declared.starts_with(prefix));
            match (is_text && !form.exact, form.blob_array) {
                (true, _) => serde_json::to_string(&String::from_utf8_lossy(&bytes)).ok()?,
                (false, true) => serde_json::to_string(&bytes).ok()?,
                (false, false) => format!("\"{}\"", STANDARD.encode(bytes)),
            }
        }
        _ => return None,
    })
}

fn real(real: f64, form: Form) -> String {
    let (size, sign) = (real.abs(), if real < 0.0 { "-" } else { "" });
    match size {
        f64::INFINITY if form.lossless => format!("{sign}9.0e+999"),
        f64::INFINITY => format!("\"{sign}Infinity\""),
        1e21.. => format!("{real:e}").replace('e', "e+"),
        _ if size > 0.0 && size < 1e-6 => format!("{real:e}"),
        _ if form.exact && real.fract() == 0.0 => format!("{real}.0"),
        _ => real.to_string(),
    }
}

/// Returns a date as RFC 3339, or `None` if the text is no date.
fn moment(text: &str) -> Option<String> {
    static PATTERN: LazyLock<Regex> = LazyLock::new(|| Regex::new(MOMENT).expect("it is valid"));
    let found = PATTERN.captures(text)?;
    let part = |place, usual| found.get(place).map_or(usual, |it| it.as_str());
    let date = part(1, "").parse::<jiff::civil::Date>().ok()?;
    let (hour, minute, second) = (part(2, "00"), part(3, "00"), part(4, "00"));
    let fraction = part(5, "").trim_end_matches('0');
    let point = if fraction.is_empty() { "" } else { "." };
    let offset = Some(part(6, "Z")).filter(|it| !it.ends_with("00:00")).unwrap_or("Z");
    Some(format!("{date}T{hour:0>2}:{minute}:{second}{point}{fraction}{offset}"))
}
