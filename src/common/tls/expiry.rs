//! Reports a finding (a problem that `quorlite doctor` shows) if a listener's certificate has
//! expired or will expire soon.

use std::path::Path;
use std::time::Duration;

use rustls::pki_types::CertificateDer;
use x509_cert::Certificate;
use x509_cert::der::Decode as _;

use crate::common::findings::{Finding, FindingKind};
use crate::common::util::advice::absolute;

/// The longest advance warning, which is enough for an operator who is on holiday.
const NOTICE_MAX: Duration = Duration::from_hours(14 * 24);

/// The warning also waits until only a sixth of the lifetime is left. Tools renew a certificate
/// when a third is left, so by then the renewal has failed.
const NOTICE_SHARE: u32 = 6;

/// Checks the certificate in `chain` that expires first. `path` is the chain's file, and `now` is
/// the time since 1970.
pub(super) fn finding(chain: &[CertificateDer<'_>], path: &Path, now: Duration) -> Option<Finding> {
    let parsed = chain.iter().filter_map(|der| Certificate::from_der(der).ok());
    let spans = parsed.map(|certificate| {
        let validity = certificate.tbs_certificate().validity();
        (validity.not_before, validity.not_after)
    });
    let (start, end) = spans.min_by_key(|(_, end)| end.to_unix_duration())?;
    let lifetime = end.to_unix_duration().saturating_sub(start.to_unix_duration());
    let (kind, verb) = match end.to_unix_duration().checked_sub(now) {
        None => (FindingKind::CertExpired, "has expired"),
        Some(left) if left < NOTICE_MAX.min(lifetime / NOTICE_SHARE) => {
            (FindingKind::CertExpiring, "expires")
        }
        Some(_) => return None,
    };
    let text = format!("a certificate of {} {verb} at {end}", absolute(path));
    let fix = "replace the certificate and key files; no restart is needed";
    Some(Finding::new(kind, &text, fix))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warning_period_is_shorter_for_short_lived_certificate() {
        let kind_at = |(month, day), hours| {
            let mut params = rcgen::CertificateParams::default();
            params.not_before = rcgen::date_time_ymd(1970, 1, 1);
            params.not_after = rcgen::date_time_ymd(1970, month, day);
            let certificate = params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap();
            finding(&[certificate.der().clone()], "a".as_ref(), Duration::from_hours(hours))
                .map(|finding| finding.kind)
        };
        let stages = [None, Some(FindingKind::CertExpiring), Some(FindingKind::CertExpired)];
        assert_eq!([19, 21, 25].map(|hours| kind_at((1, 2), hours)), stages);
        assert_eq!([349, 351, 365].map(|days| kind_at((12, 31), days * 24)), stages);
    }
}
