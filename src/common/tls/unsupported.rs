//! Explains unsupported certificates that `openssl` can produce, and how to fix them.
//!
//! rustls requires X.509 version 3, and ring does not support the curve P-521, but their own errors
//! mention neither cause.

use std::sync::Arc;

use rustls::{CertificateError, Error, OtherError};
use x509_cert::Certificate;
use x509_cert::certificate::Version;
use x509_cert::der::Decode as _;

/// The OID of the curve P-521 (RFC 5480).
const P521: &str = "1.3.132.0.35";

const VERSION_1_MESSAGE: &str = "it is of X.509 version 1, which names no hosts: make it with \"openssl \
     x509 -req -extfile FILE\", where FILE has the line subjectAltName=DNS:NAME";

const P521_KEY_MESSAGE: &str = "its key uses the curve P-521, which is not supported: make the key with \
    \"openssl ecparam -genkey -name prime256v1\"";

const UNSUPPORTED_CA_KEY_MESSAGE: &str = "its CA signs with an unsupported key, such as one on the curve \
    P-521: make that key with \"openssl ecparam -genkey -name prime256v1\"";

/// An error that is just a message.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct UnsupportedCertificate(&'static str);

/// Returns the reason if a certificate is unsupported, regardless of trust.
pub(super) fn reason(certificate: &[u8]) -> Option<&'static str> {
    let certificate = Certificate::from_der(certificate).ok()?;
    let certificate = certificate.tbs_certificate();
    if certificate.version() == Version::V1 {
        return Some(VERSION_1_MESSAGE);
    }
    let algorithm = &certificate.subject_public_key_info().algorithm;
    let curve =
        algorithm.parameters.as_ref()?.decode_as::<x509_cert::der::asn1::ObjectIdentifier>();
    curve.is_ok_and(|curve| curve.to_string() == P521).then_some(P521_KEY_MESSAGE)
}

/// Replaces a verification error with a clearer one if the cause is known.
pub(super) fn explain(certificate: &[u8], error: Error) -> Error {
    let Error::InvalidCertificate(cause) = &error else { return error };
    let message = match cause {
        CertificateError::UnsupportedSignatureAlgorithmContext { .. }
        | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            Some(UNSUPPORTED_CA_KEY_MESSAGE)
        }
        CertificateError::BadEncoding | CertificateError::Other(_) => reason(certificate),
        _ => None,
    };
    let explained = |message| {
        CertificateError::Other(OtherError(Arc::new(UnsupportedCertificate(message)))).into()
    };
    message.map_or(error, explained)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use crate::common::tls::files::identity;

    /// A version 1 certificate from plain `openssl x509 -req`, and its key.
    const VERSION_1_FILES: [&str; 2] = [
        "\
-----BEGIN CERTIFICATE-----\n\
MIIBHTCBxAIUVVMLMrWUtDGmgC1n1n23t44SMUAwCgYIKoZIzj0EAwIwDTELMAkG\n\
A1UEAwwCY2EwIBcNMjYxMjIwMTIxNDMxWhgPMjEyNjExMjYxMjE0MzFaMBQxEjAQ\n\
BgNVBAMMCWxvY2FsaG9zdDBZMBMGByqGSM49AgEGCCqGSM49AwEHA0IABGRn0VJP\n\
5FjKa9N7Hvmo1D/gkqBS/h7l9rPyqU0X69l4BuH2m8h0wXRiuphZs0cXgHLkrwGg\n\
rhQxY3j8rMDrN2IwCgYIKoZIzj0EAwIDSAAwRQIhAMMSRcKj/2XZmsSp+VwJMjDS\n\
wEZtxKy7sRpsh9x9f7SmAiA1ipe4pFNLrVU7WiStLNPrNyKYOy6l91OkQ2ISyiiS\n\
Rg==\n\
-----END CERTIFICATE-----\n\
",
        "\
-----BEGIN EC PRIVATE KEY-----\n\
MHcCAQEEIDu7BM2WaGtugysn/QVRrEfCHofbx1NE1+v1igjKu3CXoAoGCCqGSM49\n\
AwEHoUQDQgAEZGfRUk/kWMpr03se+ajUP+CSoFL+HuX2s/KpTRfr2XgG4fabyHTB\n\
dGK6mFmzRxeAcuSvAaCuFDFjePyswOs3Yg==\n\
-----END EC PRIVATE KEY-----\n\
",
    ];

    /// A P-521 certificate and its key.
    const P521_FILES: [&str; 2] = [
        "\
-----BEGIN CERTIFICATE-----\n\
MIIBxzCCAWygAwIBAgIUVVMLMrWUtDGmgC1n1n23t44SMUEwCgYIKoZIzj0EAwIw\n\
DTELMAkGA1UEAwwCY2EwIBcNMjYxMjIwMTIxNDMxWhgPMjEyNjExMjYxMjE0MzFa\n\
MBQxEjAQBgNVBAMMCWxvY2FsaG9zdDCBmzAQBgcqhkjOPQIBBgUrgQQAIwOBhgAE\n\
AF57WvN+r97QP29qVyXOy3eJk7IQTjhg2NYzho0QF9EZUpT4tbfMCsqu1hcOoeYq\n\
ObXjByul2RLkb0KVS0OaE9U5AQgsbyL5t8kt9upwA4H0RerTp/TtPjeahN49bPg+\n\
naC+pJHEktpoSAVxx9TZRfLYhxOnah3/mle3IgPESJwKUsU2o14wXDAaBgNVHREE\n\
EzARgglsb2NhbGhvc3SHBH8AAAEwHQYDVR0OBBYEFBm9AtvrDnzF5qcl3QVaFJs2\n\
uAZ7MB8GA1UdIwQYMBaAFIiQUiUWWasa0JaKtp4JFONiOvHqMAoGCCqGSM49BAMC\n\
A0kAMEYCIQDnhzTD8CflMw3eCScWN8a5UQ0T3BvgGVFw8yhdMuavsQIhAJZ+xvZD\n\
h07SgB0AQwgW7zu+KlAd+csEa0Pi3Q8xjvyN\n\
-----END CERTIFICATE-----\n\
",
        "\
-----BEGIN PRIVATE KEY-----\n\
MIHuAgEAMBAGByqGSM49AgEGBSuBBAAjBIHWMIHTAgEBBEIAWlACNKC1DuUxH5i8\n\
zjlSMXkiBmoBiBnNjNp2ZKZl8NnLQmAjLb2wjn58zFzfoIMVon4BWhebe55ChDqv\n\
92I6Ba+hgYkDgYYABABee1rzfq/e0D9valclzst3iZOyEE44YNjWM4aNEBfRGVKU\n\
+LW3zArKrtYXDqHmKjm14wcrpdkS5G9ClUtDmhPVOQEILG8i+bfJLfbqcAOB9EXq\n\
06f07T43moTePWz4Pp2gvqSRxJLaaEgFccfU2UXy2IcTp2od/5pXtyIDxEicClLF\n\
Ng==\n\
-----END PRIVATE KEY-----\n\
",
    ];

    #[test]
    fn error_suggests_the_openssl_option() {
        let dir = tempfile::tempdir().unwrap();
        for (files, word) in [(VERSION_1_FILES, "-extfile FILE"), (P521_FILES, "-name prime256v1")]
        {
            let paths = [dir.path().join("cert.pem"), dir.path().join("key.pem")];
            for (path, text) in paths.iter().zip(files) {
                fs::write(path, text).unwrap();
            }
            let refused = identity(&paths[0], &paths[1], &crate::common::tls::provider::provider())
                .unwrap_err();
            let text = refused.to_string();
            assert!(text.contains("cert.pem: it") && text.contains(word), "{text}");
        }
    }
}
