//! Evaluates the lifecycle rules of a Google Cloud Storage bucket, to find out whether the service
//! will delete our backups by itself, or keep old versions of them forever.

use serde_json::Value;

use crate::recovery::backends::BucketLifecycle;
use crate::recovery::backends::bucket::SampleObjects;

/// The conditions that are evaluated. A rule with any other condition either applies to old
/// versions or is not understood, so it does not count as expiring our files.
const CONDITIONS: [&str; 5] =
    ["age", "isLive", "matchesPrefix", "matchesSuffix", "matchesStorageClass"];

/// Evaluates the rules in `bucket`, the bucket's JSON description, for `objects`. `class` is the
/// storage class of the backups, or `None` if they use the bucket's default.
pub(super) fn effect(
    bucket: &Value,
    objects: &SampleObjects,
    class: Option<&str>,
) -> BucketLifecycle {
    let keeps_versions = bucket["versioning"]["enabled"] == true;
    let mut effect = BucketLifecycle { expiry_days: None, keeps_versions };
    for rule in bucket["lifecycle"]["rule"].as_array().into_iter().flatten() {
        let condition = &rule["condition"];
        let allows = |name: &str, fits: &dyn Fn(&str) -> bool| {
            condition[name]
                .as_array()
                .is_none_or(|all| all.iter().filter_map(Value::as_str).any(fits))
        };
        // `class` applies only to the first sample, the backup. The catalogue and the archive use
        // the bucket's default class.
        let applies = objects.iter().zip([class, None, None]).any(|((key, _), class)| {
            let class = class.or(bucket["storageClass"].as_str());
            allows("matchesPrefix", &|prefix| key.starts_with(prefix))
                && allows("matchesSuffix", &|suffix| key.ends_with(suffix))
                && allows("matchesStorageClass", &|name| class == Some(name))
        });
        if !applies || rule["action"]["type"] != "Delete" {
            continue;
        }
        effect.keeps_versions &= condition["isLive"] == true;
        let mut names = condition.as_object().into_iter().flat_map(serde_json::Map::keys);
        if condition["isLive"] != false && names.all(|name| CONDITIONS.contains(&name.as_str())) {
            effect.expiry_days =
                effect.expiry_days.into_iter().chain(condition["age"].as_u64()).min();
        }
    }
    effect
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_rule_for_our_live_files_counts() {
        let objects = ["a/1_db.gz", "a/db.json", "a/db.log/0"].map(|key| (key.to_owned(), 1));
        for (condition, expiry_days, keeps_versions) in [
            (json!({"age": 7}), Some(7), false),
            (json!({"age": 7, "isLive": true, "matchesSuffix": [".gz"]}), Some(7), true),
            (json!({"age": 7, "isLive": false}), None, false),
            (json!({"age": 7, "numNewerVersions": 1}), None, false),
            (json!({"age": 7, "matchesPrefix": ["b/"]}), None, true),
            (json!({"age": 7, "matchesStorageClass": ["ARCHIVE"]}), None, true),
        ] {
            let rule = json!({"action": {"type": "Delete"}, "condition": condition});
            let bucket = json!({"versioning": {"enabled": true}, "lifecycle": {"rule": [rule]}});
            let expected = BucketLifecycle { expiry_days, keeps_versions };
            assert_eq!(effect(&bucket, &objects, None), expected, "{condition}");
        }
    }
}
