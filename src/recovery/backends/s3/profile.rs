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
//!
//! The INI parser `configparser` rejects the whole file because of one malformed line, even in
//! another profile. When it ignores indentation, it also mixes up the endpoints of different
//! services.

use std::collections::BTreeMap;
use std::path::Path;

use super::settings::ini_value;
use crate::common::fields::ConfigError;
use crate::common::fields::expand::EnvLookup;
use crate::common::text;

/// The selected profile. A file that cannot be read counts as empty.
pub(crate) struct AwsProfile<'e> {
    variable: EnvLookup<'e>,
    /// The path of the AWS configuration file, for messages.
    file: String,
    /// The contents of that file.
    text: String,
    name: String,
}

impl<'e> AwsProfile<'e> {
    /// `variable` must return `None` for an empty variable.
    pub(crate) fn load(variable: EnvLookup<'e>) -> Self {
        let file = variable("AWS_CONFIG_FILE").or_else(|| Some(variable("HOME")? + "/.aws/config"));
        let file = file.unwrap_or_default();
        let text = text::read(Path::new(&file)).unwrap_or_default();
        let name = variable("AWS_PROFILE").unwrap_or_else(|| "default".to_owned());
        Self { variable, file, text, name }
    }

    pub(crate) fn region(&self) -> Option<String> {
        let variables = ["AWS_REGION", "AWS_DEFAULT_REGION"];
        variables.into_iter().find_map(self.variable).or_else(|| self.setting("region"))
    }

    /// Returns `None` for Amazon's own endpoint.
    pub(crate) fn endpoint(&self) -> Result<Option<String>, ConfigError> {
        let variables = ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"];
        if let Some(endpoint) = variables.into_iter().find_map(self.variable) {
            return Ok(Some(endpoint));
        }
        match (self.service_endpoint(), self.setting("endpoint_url")) {
            (Ok(None) | Err(_), Some(endpoint)) => Ok(Some(endpoint)),
            (result, _) => result,
        }
    }

    fn setting(&self, key: &str) -> Option<String> {
        ini_value(&self.text, &format!("profile {}", self.name), key)
            .or_else(|| ini_value(&self.text, &self.name, key))
    }

    /// The S3 endpoint in the profile's `services` section. Fails if the profile refers to a
    /// section that is missing or malformed, because a typing error must not send backups to
    /// Amazon.
    fn service_endpoint(&self) -> Result<Option<String>, ConfigError> {
        let is_ignored = (self.variable)("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS")
            .or_else(|| self.setting("ignore_configured_endpoint_urls"))
            .is_some_and(|value| value.eq_ignore_ascii_case("true"));
        if is_ignored {
            return Ok(None);
        }
        let Some(services) = self.setting("services") else {
            return Ok(None);
        };
        let broken = |problem: &str| {
            ConfigError::Rule(format!(
                "the profile {} in {} uses the section [services {services}], {problem}. Correct \
                 the file, or give the URL an endpoint",
                self.name, self.file
            ))
        };
        let mut lines = self.text.lines();
        if !lines.any(|line| services_name(line) == Some(&services)) {
            return Err(broken("which does not exist"));
        }
        let section = lines.take_while(|line| !line.trim_start().starts_with('['));
        let Some(settings) = s3_settings(section) else { return Ok(None) };
        if settings.is_empty() {
            return Err(broken("in which no setting is indented below s3"));
        }
        let endpoint = settings.get("endpoint_url").filter(|value| !value.is_empty());
        Ok(endpoint.map(|value| (*value).to_owned()))
    }
}

/// The name in a line such as `[services NAME]`.
fn services_name(line: &str) -> Option<&str> {
    let (header, _comment) = line.trim().strip_prefix('[')?.split_once(']')?;
    let (kind, name) = header.trim().split_once(char::is_whitespace)?;
    (kind == "services").then(|| name.trim().trim_matches(['"', '\'']))
}

/// Extracts the `s3` settings from the lines of a `services` section. The settings of a service are
/// indented below its name.
fn s3_settings<'t>(lines: impl Iterator<Item = &'t str>) -> Option<BTreeMap<&'t str, &'t str>> {
    let (mut service_indent, mut service) = (usize::MAX, String::new());
    let mut services = BTreeMap::<_, BTreeMap<_, _>>::new();
    for line in lines.filter(|line| !line.trim_start().starts_with(['#', ';'])) {
        let Some((key, value)) = line.split_once(['=', ':']) else { continue };
        let indent = key.len() - key.trim_start().len();
        if indent <= service_indent {
            (service_indent, service) = (indent, key.trim().to_ascii_lowercase());
            services.insert(service.clone(), BTreeMap::new());
        } else {
            services.get_mut(&service)?.insert(key.trim(), value.trim());
        }
    }
    services.remove("s3")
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
[malformed
[profile nested]
s3 =
  endpoint_url = http://nested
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
        let variable = |name: &str| {
            variables.iter().find(|(known, _)| *known == name).map(|(_, value)| (*value).to_owned())
        };
        let profile = AwsProfile { text: CONFIG.to_owned(), ..AwsProfile::load(&variable) };
        profile.endpoint().map_err(|error| error.to_string())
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
        assert!(endpoint(&[profile, ("AWS_ENDPOINT_URL_S3", "http://variable")]).is_ok());
    }
}
