//! Optional features that connect a node to other software.
//!
//! Each module is independent of the others. `server` starts it if it is configured.
//!
//! | module | purpose |
//! |---|---|
//! | `cdc` | change data capture: delivers changed rows to an HTTP endpoint |
//! | `discovery` | finds other nodes through DNS, multicast DNS, Consul or etcd |
//! | `extensions` | finds and loads SQLite extensions |
//! | `otlp` | pushes metrics to an OpenTelemetry collector |

pub(crate) mod cdc;
pub(crate) mod discovery;
pub(crate) mod extensions;
pub(crate) mod otlp;
