//! Expands environment variables in a JSON configuration: `$NAME` and `${NAME}`.
//!
//! An unset `${NAME}` expands to nothing. An unset `$NAME` stays as it is, so that a secret may
//! contain a dollar sign. Values are inserted literally, so quotes in them are safe.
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

/// Matches `$NAME` and `${NAME}`.
const VARIABLE: &str = r"\$[A-Za-z_]\w*|\$\{[A-Za-z_]\w*\}";

const JSON_STRING: &str = r#""(?:[^"\\]|\\.)*""#;

/// How to expand `${NAME}` when it is not set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum UnsetVariable {
    IsNothing,
    Stays,
}

/// Parses JSON with variables inside strings, or outside them as in `"timestamp": $FLAG`.
pub(crate) fn parse(text: &str, lookup: EnvLookup<'_>) -> Result<Value, ConfigError> {
    let mut value = match serde_json::from_str(text) {
        Ok(value) => value,
        Err(_) => serde_json::from_str(&expand_outside_strings(text, lookup))
            .map_err(|error| ConfigError::Syntax(explain(text, &error)))?,
    };
    expand_strings(&mut value, lookup, UnsetVariable::IsNothing);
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
fn expand_outside_strings(json: &str, lookup: EnvLookup<'_>) -> String {
    let value = |found: &Captures<'_>| match &found[0] {
        string if string.starts_with('"') => string.to_owned(),
        variable => expand(variable, lookup, UnsetVariable::IsNothing),
    };
    regex(&format!("{JSON_STRING}|{VARIABLE}")).replace_all(json, value).into_owned()
}

fn expand_strings(value: &mut Value, lookup: EnvLookup<'_>, unset: UnsetVariable) {
    match value {
        Value::String(text) => *text = expand(text, lookup, unset),
        Value::Array(values) => {
            values.iter_mut().for_each(|value| expand_strings(value, lookup, unset));
        }
        Value::Object(fields) => {
            for (name, value) in fields {
                let is_command = COMMANDS.iter().any(|command| name.eq_ignore_ascii_case(command));
                if !is_command {
                    expand_strings(value, lookup, unset);
                } else if !value.is_string() {
                    expand_strings(value, lookup, UnsetVariable::Stays);
                }
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

fn expand(text: &str, lookup: EnvLookup<'_>, unset: UnsetVariable) -> String {
    let value = |found: &Captures<'_>| match lookup(found[0].trim_matches(['$', '{', '}'])) {
        Some(value) => value,
        None if found[0].ends_with('}') && unset == UnsetVariable::IsNothing => String::new(),
        None => found[0].to_owned(),
    };
    regex(VARIABLE).replace_all(text, value).into_owned()
}

fn regex(pattern: &str) -> Regex {
    Regex::new(pattern).expect("the pattern is valid")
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
            ("x${NONE}y", "xy"),
            ("pa$NONE$word", "pa$NONE$word"),
            ("$", "$"),
            ("pa$$word", "pa$$word"),
            ("$$FLAG", "$true"),
            ("${", "${"),
            ("${}", "${}"),
            ("${a b}", "${a b}"),
            ("$1", "$1"),
        ] {
            assert_eq!(expand(text, &lookup, UnsetVariable::IsNothing), expected, "{text:?}");
        }
    }

    #[test]
    fn variables_are_expanded_outside_strings_too() {
        let value = parse("{\"a\": $FLAG, \"b\": \"$FLAG\"}", &lookup).unwrap();
        assert_eq!(value, serde_json::json!({"a": true, "b": "true"}));
        let value = parse("{\"a\": [\"$KEY\"]}", &lookup).unwrap();
        assert_eq!(value, serde_json::json!({"a": ["a\"b\\c$KEY"]}));
        assert!(parse("{\"a\": $NONE}", &lookup).is_err());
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
                    "Remove": ["rm", "/b/${{BACKUP}}", "${{FLAG}}"], "name": "${{BACKUP}}n"}}}}"#
            );
            let value = parse(&text, &lookup).unwrap();
            let sub = serde_json::json!({
                "command": format!("{shell} \"${{FLAG}}\""),
                "Remove": ["rm", "/b/${BACKUP}", "true"],
                "name": "n",
            });
            assert_eq!(value, serde_json::json!({ "timestamp": true, "sub": sub }));
        }
    }
}
