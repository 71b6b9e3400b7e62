//! Expands environment variables in a JSON configuration: `$NAME` and `${NAME}`.
//!
//! An unset variable is an error, because either reading of it, as nothing or as text, could send
//! backups to another place. Only in a secret or a pattern does an unset `$NAME` stay as it is,
//! since those often contain a dollar sign. Values are inserted literally, so quotes in them are
//! safe.
//!
//! Fields that hold commands are special, because some variables, such as the name of the backup,
//! are set only when the command runs. A command string is left to the shell, which has the same
//! environment. In a command array, unset variables stay as they are.
//!
//! `shellexpand` would corrupt secrets, because it replaces `$$` with `$`.

use regex_lite::{Captures, Regex};
use serde_json::Value;

use super::ConfigError;

/// Looks up an environment variable.
pub(crate) type EnvLookup<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Names of fields that hold commands, at any depth.
const COMMANDS: [&str; 4] = ["command", "fetch", "list", "remove"];

/// Names of fields that hold secrets or patterns, at any depth.
const WITH_DOLLARS: [&str; 5] =
    ["password", "secret_access_key", "token", "exclude", "table_filter"];

/// Matches `$NAME` and `${NAME}`.
const VARIABLE: &str = r"\$[A-Za-z_]\w*|\$\{[A-Za-z_]\w*\}";

const JSON_STRING: &str = r#""(?:[^"\\]|\\.)*""#;

/// Parses JSON with variables inside strings, or outside them as in `"timestamp": $FLAG`.
pub(crate) fn parse(text: &str, lookup: EnvLookup<'_>) -> Result<Value, ConfigError> {
    let mut value = match serde_json::from_str(text) {
        Ok(value) => value,
        Err(_) => serde_json::from_str(&expand_outside_strings(text, lookup)?)
            .map_err(|error| ConfigError::Syntax(explain(text, &error)))?,
    };
    expand_strings(&mut value, "the file", lookup)?;
    Ok(value)
}

/// Explains a JSON syntax error without quoting the text, which may contain a password.
fn explain(text: &str, error: &serde_json::Error) -> String {
    if text.trim().is_empty() {
        return "it is empty".to_owned();
    }
    let line = text.lines().nth(error.line().saturating_sub(1)).unwrap_or_default().trim_start();
    let cause = if ["//", "/*", "#"].iter().any(|prefix| line.starts_with(prefix)) {
        "; remove the comment: JSON has none"
    } else if line.starts_with("```") {
        "; remove this line, which is not JSON"
    } else {
        ""
    };
    format!("{error}{cause}")
}

/// Expands variables outside strings only, because it is not known before parsing which strings are
/// commands.
fn expand_outside_strings(json: &str, lookup: EnvLookup<'_>) -> Result<String, ConfigError> {
    replace(json, &format!("{JSON_STRING}|{VARIABLE}"), |found| {
        if found.starts_with('"') {
            Ok(found.to_owned())
        } else {
            expand(found, "the file", lookup)
        }
    })
}

/// `field` is the name of the innermost field that holds `value`.
fn expand_strings(
    value: &mut Value,
    field: &str,
    lookup: EnvLookup<'_>,
) -> Result<(), ConfigError> {
    match value {
        Value::String(text) => *text = expand(text, field, lookup)?,
        Value::Array(values) => {
            values.iter_mut().try_for_each(|value| expand_strings(value, field, lookup))?;
        }
        Value::Object(fields) => {
            for (name, value) in fields {
                if !(is_among(name, &COMMANDS) && value.is_string()) {
                    expand_strings(value, name, lookup)?;
                }
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
    Ok(())
}

fn expand(text: &str, field: &str, lookup: EnvLookup<'_>) -> Result<String, ConfigError> {
    replace(text, VARIABLE, |found| {
        // Anything else may be a part of a password, for example in a URL, so no error quotes it.
        let is_usual = found.ends_with('}') || !found.contains(char::is_lowercase);
        let is_certain = found.ends_with('}') || is_usual && found == text;
        let may_stay = is_among(field, &COMMANDS) || is_among(field, &WITH_DOLLARS) && !is_certain;
        let value = lookup(found.trim_matches(['$', '{', '}']));
        value.or_else(|| may_stay.then(|| found.to_owned())).ok_or_else(|| {
            let name = if is_usual { found } else { "an environment variable" };
            ConfigError::Rule(format!(
                "{name} is not set, but {field} uses it. Set that variable. If the $ belongs to \
                 the value, put the whole value into a variable"
            ))
        })
    })
}

fn is_among(field: &str, names: &[&str]) -> bool {
    names.iter().any(|name| field.eq_ignore_ascii_case(name))
}

/// Replaces each match of `pattern` with its `value`.
fn replace(
    text: &str,
    pattern: &str,
    value: impl Fn(&str) -> Result<String, ConfigError>,
) -> Result<String, ConfigError> {
    let (pattern, mut first_error) = (Regex::new(pattern).expect("the pattern is valid"), None);
    let replaced = pattern.replace_all(text, |found: &Captures<'_>| {
        value(&found[0]).unwrap_or_else(|error| {
            first_error.get_or_insert(error);
            String::new()
        })
    });
    first_error.map_or_else(|| Ok(replaced.into_owned()), Err)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lookup(name: &str) -> Option<String> {
        match name {
            "KEY" => Some("a\"b\\c$KEY".to_owned()),
            "FLAG" => Some("true".to_owned()),
            _ => None,
        }
    }

    #[test]
    fn only_valid_variable_names_are_expanded() {
        for (text, expected) in [
            ("$KEY", "a\"b\\c$KEY"),
            ("x${KEY}y", "xa\"b\\c$KEYy"),
            ("pa$NONE$word", "pa$NONE$word"),
            ("$", "$"),
            ("pa$$word", "pa$$word"),
            ("$$FLAG", "$true"),
            ("${", "${"),
            ("${}", "${}"),
            ("${a b}", "${a b}"),
            ("$1", "$1"),
        ] {
            assert_eq!(expand(text, "password", &lookup).unwrap(), expected, "{text:?}");
        }
    }

    #[test]
    fn an_unset_variable_is_refused() {
        for (text, expected) in [
            (r#"{"sub": {"dir": "/b/${NONE}/app"}}"#, "${NONE} is not set, but dir uses it"),
            (r#"[{"path": "app/$NONE/db.gz"}]"#, "$NONE is not set, but path uses it"),
            (r#"{"recipients": ["$FLAG", "$NONE"]}"#, "$NONE is not set, but recipients uses it"),
            (r#"{"secret_access_key": "$NONE"}"#, "$NONE is not set"),
            (r#"{"exclude": ["a${NONE}"]}"#, "${NONE} is not set"),
            (r#"{"endpoint": "http://a:pa$word@b"}"#, "an environment variable is not set"),
            (r#"{"timestamp": $NONE}"#, "$NONE is not set"),
        ] {
            let error = parse(text, &lookup).unwrap_err().to_string();
            assert!(error.starts_with(expected), "{error}");
        }
    }

    #[test]
    fn variables_are_expanded_outside_strings_too() {
        let value = parse("{\"a\": $FLAG, \"b\": \"$FLAG\"}", &lookup).unwrap();
        assert_eq!(value, serde_json::json!({"a": true, "b": "true"}));
        let value = parse("{\"a\": [\"$KEY\"]}", &lookup).unwrap();
        assert_eq!(value, serde_json::json!({"a": ["a\"b\\c$KEY"]}));
    }

    #[test]
    fn syntax_errors_are_explained() {
        for (text, expected) in [
            ("", "it is empty"),
            ("# mine\n{}", "at line 1 column 1; remove the comment: JSON has none"),
            ("{\n  // mine\n}", "at line 2 column 3; remove the comment: JSON has none"),
            ("```json\n{}\n```", "at line 1 column 1; remove this line, which is not JSON"),
            ("{\"a\": 1,\n}", "trailing comma at line 2 column 1"),
        ] {
            let error = parse(text, &lookup).unwrap_err().to_string();
            assert!(error.ends_with(expected), "{error}");
        }
    }

    #[test]
    fn commands_keep_their_run_time_variables() {
        let shell = "cat > /b/${BACKUP}.gz $FLAG ${FLAG}";
        for timestamp in ["true", "$FLAG"] {
            let text = format!(
                r#"{{"timestamp": {timestamp}, "sub": {{"command": "{shell} \"${{FLAG}}\"",
                    "Remove": ["rm", "/b/${{BACKUP}}", "${{FLAG}}"], "name": "${{FLAG}}n"}}}}"#
            );
            let value = parse(&text, &lookup).unwrap();
            let sub = serde_json::json!({
                "command": format!("{shell} \"${{FLAG}}\""),
                "Remove": ["rm", "/b/${BACKUP}", "true"],
                "name": "truen",
            });
            assert_eq!(value, serde_json::json!({ "timestamp": true, "sub": sub }));
        }
    }
}
