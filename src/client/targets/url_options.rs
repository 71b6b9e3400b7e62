//! The options of `backups add URL`, such as `--keep`. Each is an alternative way to write a query
//! parameter of the backup target's URL.

use crate::client::failure::Failure;
use crate::common::util::target_url::{TargetUrl, UrlError, is_url};

#[derive(Debug, clap::Args)]
pub(crate) struct UrlOptions {
    /// For add URL: the recovery window, in which any point in time can be restored; 30d by default
    #[arg(long, value_name = "DURATION")]
    keep: Option<String>,
    /// For add URL: encrypt to this public key, or to the keys in this file; may be repeated
    #[arg(long, value_name = "KEY")]
    recipient: Vec<String>,
    /// For add URL: the name of the target in messages and for remove
    #[arg(long, value_name = "NAME")]
    label: Option<String>,
    /// For add URL: the endpoint of the storage service, if it is not Amazon's or Google's
    #[arg(long, value_name = "URL")]
    endpoint: Option<String>,
    /// For add URL: the CA certificates for that endpoint
    #[arg(long, value_name = "FILE")]
    endpoint_ca_cert: Option<String>,
    /// For add URL: the region of the S3 bucket
    #[arg(long, value_name = "NAME")]
    region: Option<String>,
    /// For add URL: the storage class of the full backups
    #[arg(long, value_name = "CLASS")]
    storage_class: Option<String>,
    /// For add URL: the upload limit in bytes per second, such as 100K
    #[arg(long, value_name = "SIZE")]
    max_rate: Option<String>,
    /// For add URL: never replace or remove a file at the target
    #[arg(long)]
    append_only: bool,
}

impl UrlOptions {
    pub(crate) fn is_given(&self) -> bool {
        !self.parameters().is_empty()
    }

    /// Refuses a count, which is what `--keep` means in the command `backup`.
    pub(crate) fn check_keep(&self) -> Result<(), Failure> {
        if self.keep.as_ref().is_some_and(|keep| keep.parse::<u64>().is_ok()) {
            return Err(Failure::usage(
                "nothing was changed: keep must be a duration, such as 30d. To keep a number of \
                 backups that you take by hand, use `quorlite backup -o app-%Y%m%d.db --keep 7`",
            ));
        }
        Ok(())
    }

    /// Adds the options to `source`, which must be a URL if any option is given. Without options,
    /// returns `source` unchanged, even if it is a file name.
    pub(crate) fn apply(&self, source: &str) -> Result<String, Failure> {
        if !self.is_given() {
            return Ok(source.to_owned());
        }
        if !is_url(source) {
            let text =
                "that option needs a URL, such as file:///DIRECTORY. A file has its own fields";
            return Err(Failure::usage(text));
        }
        let refused = |error: UrlError| Failure::usage(format!("nothing was changed: {error}"));
        let mut url = TargetUrl::parse(source).map_err(refused)?;
        for (name, value) in self.parameters() {
            url.add(name, value.to_owned()).map_err(refused)?;
        }
        Ok(url.to_text())
    }

    fn parameters(&self) -> Vec<(&'static str, &str)> {
        let mut all = Vec::from_iter(self.append_only.then_some(("append_only", "true")));
        for (name, values) in [
            ("keep", self.keep.as_slice()),
            ("recipient", self.recipient.as_slice()),
            ("label", self.label.as_slice()),
            ("endpoint", self.endpoint.as_slice()),
            ("ca_cert", self.endpoint_ca_cert.as_slice()),
            ("region", self.region.as_slice()),
            ("storage_class", self.storage_class.as_slice()),
            ("max_rate", self.max_rate.as_slice()),
        ] {
            all.extend(values.iter().map(|value| (name, value.as_str())));
        }
        all
    }
}
