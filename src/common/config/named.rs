//! Converts the flags that also exist as named cluster settings into values of those settings.

use serde_json::{Value, json};

use super::arguments::{FlagValue, FlagValues};
use crate::common::duration;
use crate::common::settings::{CDC_OFF, NamedValues, Setting};

pub(super) fn named_values(values: &FlagValues) -> NamedValues {
    let given = Setting::ALL.iter().filter(|setting| values.is_given(setting.name));
    given.map(|setting| (setting.name.to_owned(), as_setting(&values.all[setting.name]))).collect()
}

fn as_setting(value: &FlagValue) -> Value {
    match value {
        FlagValue::Switch(is_on) => json!(is_on),
        FlagValue::Int(number) => json!(number),
        FlagValue::Count(number) => json!(number),
        FlagValue::Span(span) => json!(duration::print(span.or_zero())),
        // The only text setting is `-cdc-config`. Unless it is empty, the server replaces this
        // value with its contents.
        FlagValue::Text(_) => json!(CDC_OFF),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_setting_has_the_default_of_its_flag() {
        let flags = FlagValues::default();
        let has_flag = |setting: &&Setting| {
            **setting != Setting::SESSION_FOREIGN_KEYS && !setting.name.starts_with("past-")
        };
        for setting in Setting::ALL.iter().filter(has_flag) {
            assert_eq!(
                as_setting(&flags.all[setting.name]),
                setting.default_value(),
                "{setting:?}"
            );
        }
    }
}
