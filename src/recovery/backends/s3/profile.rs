//! Finds the region and the endpoint for an `s3://` URL in the AWS environment variables and in
//! `~/.aws/config`.
//!
//! The endpoint is looked up in the same order as in AWS's SDKs: `AWS_ENDPOINT_URL_S3`,
//! `AWS_ENDPOINT_URL`, the `s3` block of the profile's `services` section, and the profile's own
//! `endpoint_url`.
//!
//! `ignore_configured_endpoint_urls` turns off only the `services` section. Earlier releases used
//! the other three sources despite that setting, and an upgrade must not redirect an existing
//! target to Amazon.

use super::aws_file::{AwsFile, AwsSection};
use crate::common::fields::ConfigError;
use crate::common::fields::expand::EnvLookup;

/// The selected profile.
pub(crate) struct AwsProfile<'e> {
    variable: EnvLookup<'e>,
    name: String,
}

impl<'e> AwsProfile<'e> {
    /// `variable` must return `None` for an empty variable.
    pub(crate) fn new(variable: EnvLookup<'e>) -> Self {
        Self { variable, name: profile_name(variable) }
    }

    pub(crate) fn region(&self) -> Result<Option<String>, ConfigError> {
        match ["AWS_REGION", "AWS_DEFAULT_REGION"].into_iter().find_map(self.variable) {
            Some(region) => Ok(Some(region)),
            None => self.setting(&AwsFile::config(self.variable)?, "region"),
        }
    }

    /// Returns `None` for Amazon's own endpoint.
    pub(crate) fn endpoint(&self) -> Result<Option<String>, ConfigError> {
        let variables = ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"];
        if let Some(endpoint) = variables.into_iter().find_map(self.variable) {
            return Ok(Some(endpoint));
        }
        let file = AwsFile::config(self.variable)?;
        match (self.service_endpoint(&file), file.in_profile(&self.name, own_endpoint)?) {
            (Ok(None) | Err(_), Some(endpoint)) => Ok(Some(endpoint)),
            (result, _) => result,
        }
    }

    fn setting(&self, file: &AwsFile, key: &str) -> Result<Option<String>, ConfigError> {
        file.in_profile(&self.name, |section| section.value(key))
    }

    /// The S3 endpoint in the profile's `services` section. Fails if the profile refers to a
    /// section that is missing or malformed, because a typing error must not send backups to
    /// Amazon.
    fn service_endpoint(&self, file: &AwsFile) -> Result<Option<String>, ConfigError> {
        let is_ignored = (self.variable)("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS")
            .or(self.setting(file, "ignore_configured_endpoint_urls")?)
            .is_some_and(|value| value.eq_ignore_ascii_case("true"));
        let Some(services) = self.setting(file, "services")?.filter(|_| !is_ignored) else {
            return Ok(None);
        };
        let broken = |problem: &str| {
            ConfigError::Rule(format!(
                "the profile {} in {} uses the section [services {services}], {problem}. Correct \
                 the file, or give the URL an endpoint",
                self.name,
                file.path.display()
            ))
        };
        let section = file.section_of_kind("services", &services);
        let section = section.ok_or_else(|| broken("which does not exist"))?;
        if section.has_empty("s3") {
            return Err(broken("in which no setting is indented below s3"));
        }
        section.nested("s3", ENDPOINT)
    }
}

const ENDPOINT: &str = "endpoint_url";

pub(super) fn profile_name(variable: EnvLookup<'_>) -> String {
    variable("AWS_PROFILE").unwrap_or_else(|| "default".to_owned())
}

/// Several providers tell their users to indent the endpoint below `s3` or `s3api`.
fn own_endpoint(profile: &AwsSection<'_>) -> Result<Option<String>, ConfigError> {
    let nested = profile.nested("s3", ENDPOINT)?.or(profile.nested("s3api", ENDPOINT)?);
    Ok(nested.or(profile.value(ENDPOINT)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONFIG: &str = "\
[default]
services = local
endpoint_url = http://profile
[profile other]
services = queues
endpoint_url = http://profile
[profile nested]
s3 =
  endpoint_url = http://nested
[profile swallowing]
output = json
  endpoint_url = http://swallowed
[profile ignoring]
services = local
ignore_configured_endpoint_urls = true
[profile mistyped]
services = locl
[profile mistyped-with-endpoint]
services = locl
endpoint_url = http://profile
[profile unindented]
services = flat
[services flat]
s3 =
endpoint_url = http://flat
[services queues]
endpoint_url = http://no-service
sqs =
  endpoint_url = http://sqs
[services local]
s3 =
  # endpoint_url = http://comment
  endpoint_url = http://services:9000
s3_control =
  endpoint_url = http://control
";

    fn endpoint(variables: &[(&str, &str)]) -> Result<Option<String>, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, CONFIG).unwrap();
        let variables = [variables, &[("AWS_CONFIG_FILE", file.path().to_str().unwrap())]].concat();
        let variable = |name: &str| {
            variables.iter().find(|(known, _)| *known == name).map(|(_, value)| (*value).to_owned())
        };
        AwsProfile::new(&variable).endpoint().map_err(|error| error.to_string())
    }

    #[test]
    fn a_services_section_ranks_between_the_variables_and_the_profile() {
        for (variable, expected) in [
            (("AWS_PROFILE", "default"), Some("http://services:9000")),
            (("AWS_ENDPOINT_URL", "http://variable"), Some("http://variable")),
            (("AWS_PROFILE", "other"), Some("http://profile")),
            (("AWS_PROFILE", "mistyped-with-endpoint"), Some("http://profile")),
            (("AWS_PROFILE", "nested"), Some("http://nested")),
            (("AWS_PROFILE", "ignoring"), None),
        ] {
            assert_eq!(endpoint(&[variable]), Ok(expected.map(str::to_owned)), "{variable:?}");
        }
    }

    #[test]
    fn a_broken_services_section_does_not_lead_to_amazon() {
        let profile = ("AWS_PROFILE", "mistyped");
        assert!(
            endpoint(&[profile]).unwrap_err().contains("[services locl], which does not exist")
        );
        assert!(endpoint(&[("AWS_PROFILE", "unindented")]).unwrap_err().contains("indented"));
        assert!(endpoint(&[("AWS_PROFILE", "swallowing")]).unwrap_err().contains("indented"));
        assert!(endpoint(&[profile, ("AWS_ENDPOINT_URL_S3", "http://variable")]).is_ok());
    }
}
