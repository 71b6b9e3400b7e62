//! Evaluates the lifecycle rules of an S3 bucket, to find out whether the service will delete our
//! backups by itself, or keep old versions of them forever.
//!
//! Many credentials are not permitted to read the rules. In that case, the `x-amz-expiration`
//! header of an existing backup still shows when it expires.

use rusty_s3::Method;

use super::client::{S3Client, S3Request};
use super::xml::XmlElement;
use crate::recovery::backends::BucketLifecycle;
use crate::recovery::backends::bucket::{
    BucketError, BucketResponse, SampleObjects, http_seconds, if_available, listed_time,
};

const DAY_SECONDS: i64 = 86_400;

/// Fetches the bucket's rules and evaluates them for `objects`, the first of which is an existing
/// backup.
pub(super) fn read(
    client: &S3Client,
    objects: &SampleObjects,
    context: &str,
) -> Result<BucketLifecycle, BucketError> {
    let head = S3Request::new(context, Method::Head, Some(&objects[0].0));
    let backup = if_available(client.send_once(&head))?;
    let call = S3Request::new(context, Method::Get, None);
    let rules = match client.request_xml_once(&S3Request { query: &[("lifecycle", "")], ..call }) {
        Err(failure) if failure.code == "NoSuchLifecycleConfiguration" => {
            Some(XmlElement::default())
        }
        result => if_available(result)?.filter(|root| root.name().contains("Lifecycle")),
    };
    let Some(rules) = rules else {
        let expiry_days = backup.as_ref().and_then(announced_days);
        return Ok(BucketLifecycle { expiry_days, keeps_versions: false });
    };
    let version = backup.as_ref().and_then(|response| response.header("x-amz-version-id"));
    let mut effect = effect(&rules, objects, client.http.link.service.now());
    effect.keeps_versions &= version.is_some_and(|id| id != "null");
    // Some services report a version ID although they keep no old versions.
    if effect.keeps_versions {
        let call = S3Request::new(context, Method::Get, None);
        let state = if_available(
            client.request_xml_once(&S3Request { query: &[("versioning", "")], ..call }),
        )?;
        effect.keeps_versions = state.is_some_and(|root| root.value("Status") == Some("Enabled"));
    }
    Ok(effect)
}

/// Evaluates the rules for `objects`, assuming that the bucket has versioning enabled. `now` is in
/// seconds since 1970.
fn effect(rules: &XmlElement, objects: &SampleObjects, now: i64) -> BucketLifecycle {
    let is_ours =
        |rule: &&XmlElement| objects.iter().any(|(key, bytes)| applies(rule, key, *bytes));
    let matching_rules = || rules.all("Rule").filter(is_ours);
    let days = |expiry: &XmlElement| match expiry.value("Date") {
        Some(date) => Some(whole_days(listed_time(date)? / 1000 - now)),
        None => expiry.value("Days")?.parse().ok().filter(|days| *days > 0),
    };
    BucketLifecycle {
        expiry_days: matching_rules()
            .flat_map(|rule| rule.all("Expiration"))
            .filter_map(days)
            .min(),
        keeps_versions: matching_rules()
            .all(|rule| rule.raw_value("NoncurrentVersionExpiration").is_none()),
    }
}

/// Whether a rule applies to an object. The older rule format has the prefix in the rule itself
/// instead of in a `Filter`. A rule that filters by tag never applies, because our objects have no
/// tags.
fn applies(rule: &XmlElement, key: &str, bytes: u64) -> bool {
    let filter = rule.all("Filter").next();
    let levels = [Some(rule), filter, filter.and_then(|filter| filter.all("And").next())];
    rule.value("Status") == Some("Enabled")
        && levels.into_iter().flatten().all(|level| {
            let size = |name| level.value(name)?.parse::<u64>().ok();
            key.starts_with(level.raw_value("Prefix").unwrap_or_default())
                && level.raw_value("Tag").is_none()
                && size("ObjectSizeGreaterThan").is_none_or(|least| bytes > least)
                && size("ObjectSizeLessThan").is_none_or(|most| bytes < most)
        })
}

/// The object's lifetime in whole days, according to its `x-amz-expiration` header. The service
/// rounds the expiry time up to midnight.
fn announced_days(object: &BucketResponse) -> Option<u64> {
    let (_, rest) = object.header("x-amz-expiration")?.split_once("expiry-date=\"")?;
    let stored = http_seconds(object.header("last-modified")?)?;
    Some(whole_days(http_seconds(rest.split_once('"')?.0)? - stored))
}

fn whole_days(seconds: i64) -> u64 {
    u64::try_from(seconds / DAY_SECONDS).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_enabled_rule_for_our_files_counts() {
        let objects = ["a/1_db", "a/db.json", "a/db.log/0"].map(|key| (key.to_owned(), 100));
        for (more, days) in [
            ("<Filter/>", Some(7)),
            ("<Filter><Prefix>a/db.log/</Prefix></Filter>", Some(7)),
            ("<Expiration><Date>1970-01-03T00:00:00Z</Date></Expiration>", Some(2)),
            ("<Prefix>b/</Prefix>", None),
            ("<Status>Disabled</Status>", None),
            ("<Filter><And><Prefix>a/</Prefix><Tag><Key>k</Key></Tag></And></Filter>", None),
            ("<Filter><ObjectSizeGreaterThan>100</ObjectSizeGreaterThan></Filter>", None),
        ] {
            let week = "<Status>Enabled</Status><Expiration><Days>7</Days></Expiration>";
            let rules = XmlElement::parse(&format!("<L><Rule>{more}{week}</Rule></L>")).unwrap();
            assert_eq!(effect(&rules, &objects, 0).expiry_days, days, "{more}");
        }
    }
}
