//! Tests TLS on real servers and clusters, with certificates generated for each test.

pub(crate) mod certificates;
mod cleartext;
mod client_certificates;
mod hostile;
mod https;
mod nodes;
mod otlp;
mod reload;
pub(crate) mod tls_client;
