//! Defines the benchmark's workloads and prebuilds their requests. Does no I/O.
//!
//! The `shop-*` workloads imitate an application and have their own tables. All others use the
//! table `quorlite_bench`. The `hrana-*` workloads use Hrana, the HTTP protocol of libSQL.

use serde_json::json;

use super::hrana;
use super::http;
use super::shop::ShopAction;
use super::url::BenchUrl;
use crate::client::failure::Failure;

/// Rows in the table that queries read.
pub(super) const ROWS: u64 = 10_000;

/// Rows a range query returns.
const RANGE_ROWS: u64 = 100;

/// Rows a bulk request inserts.
const BULK_ROWS: u64 = 1_000;

/// Distinct requests per query workload, so that reads spread over many pages.
const VARIANTS: u64 = 64;

pub(super) const DROP: &str = "DROP TABLE IF EXISTS quorlite_bench";

pub(super) const CREATE: &str = "CREATE TABLE quorlite_bench \
                                 (id INTEGER PRIMARY KEY, name TEXT, amount INTEGER, body TEXT)";

const INSERT: &str = "INSERT INTO quorlite_bench(name, amount) VALUES(?, ?)";

const POINT: &str = "SELECT id, name, amount FROM quorlite_bench WHERE id = ?";

const UPDATE: &str = "UPDATE quorlite_bench SET amount = amount + 1 WHERE id = ?";

/// The workload that replaces the server's data.
pub(super) const LOAD: &str = "load";

/// One thing to measure.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Workload {
    pub(super) name: &'static str,
    pub(super) kind: WorkloadKind,
}

/// The repeated operation. A string holds the read level or the backup parameters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WorkloadKind {
    Insert,
    Bulk,
    Queue,
    Point(&'static str),
    Range(&'static str),
    HranaInsert,
    HranaBulk,
    HranaPoint,
    /// BEGIN IMMEDIATE, a read, a write and COMMIT, each in its own request.
    HranaTransaction,
    Backup(&'static str),
    Load,
    Shop(ShopAction),
}

/// What the table must hold before a workload starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Dataset {
    /// The table is recreated empty for each result line.
    Empty,
    /// `ROWS` small rows.
    Rows,
    /// As many bytes as `--size` specifies.
    Bytes,
    /// The shop's tables instead, with as many customers as `--customers` specifies.
    Shop,
}

/// All workloads, in the order in which they run.
const ALL: &[Workload] = &[
    Workload { name: "insert", kind: WorkloadKind::Insert },
    Workload { name: "bulk", kind: WorkloadKind::Bulk },
    Workload { name: "queue", kind: WorkloadKind::Queue },
    Workload { name: "point-none", kind: WorkloadKind::Point("none") },
    Workload { name: "point-weak", kind: WorkloadKind::Point("weak") },
    Workload { name: "point-linearizable", kind: WorkloadKind::Point("linearizable") },
    Workload { name: "point-strong", kind: WorkloadKind::Point("strong") },
    Workload { name: "range-none", kind: WorkloadKind::Range("none") },
    Workload { name: "range-weak", kind: WorkloadKind::Range("weak") },
    Workload { name: "range-linearizable", kind: WorkloadKind::Range("linearizable") },
    Workload { name: "range-strong", kind: WorkloadKind::Range("strong") },
    Workload { name: "hrana-insert", kind: WorkloadKind::HranaInsert },
    Workload { name: "hrana-bulk", kind: WorkloadKind::HranaBulk },
    Workload { name: "hrana-point", kind: WorkloadKind::HranaPoint },
    Workload { name: "hrana-transaction", kind: WorkloadKind::HranaTransaction },
    Workload { name: "backup-binary", kind: WorkloadKind::Backup("fmt=binary") },
    Workload { name: "backup-delete", kind: WorkloadKind::Backup("fmt=delete") },
    Workload { name: "backup-sql", kind: WorkloadKind::Backup("fmt=sql") },
    Workload { name: "backup-vacuum", kind: WorkloadKind::Backup("vacuum") },
    Workload { name: "backup-compress", kind: WorkloadKind::Backup("compress") },
    Workload { name: LOAD, kind: WorkloadKind::Load },
    // The shop runs last, so that its tables are in no backup. Its reads come first, because every
    // sale lengthens the result of the page query, which would penalise a server that writes fast.
    Workload { name: "shop-page", kind: WorkloadKind::Shop(ShopAction::Page) },
    Workload { name: "shop-mixed", kind: WorkloadKind::Shop(ShopAction::Mixed) },
    Workload { name: "shop-sale", kind: WorkloadKind::Shop(ShopAction::Sale) },
    Workload { name: "shop-log", kind: WorkloadKind::Shop(ShopAction::Log) },
];

/// Returns the workloads in a comma-separated list, in the order of `ALL`. A name also selects
/// `NAME-*`. The default is all but `load`, which replaces the server's data, `hrana-*`, which not
/// every server supports, and `shop-*`, which needs separate tables.
pub(super) fn select(list: Option<&str>) -> Result<Vec<&'static Workload>, Failure> {
    let Some(list) = list else {
        let is_default = |workload: &&Workload| {
            ![LOAD, "hrana", "shop"].iter().any(|name| workload.matches_name(name))
        };
        return Ok(ALL.iter().filter(is_default).collect());
    };
    let names: Vec<&str> = list.split(',').collect();
    for name in &names {
        if !ALL.iter().any(|workload| workload.matches_name(name)) {
            let text = format!("unknown workload {name}; see quorlite bench --help");
            return Err(Failure::usage(text));
        }
    }
    let is_selected = |workload: &&Workload| names.iter().any(|name| workload.matches_name(name));
    Ok(ALL.iter().filter(is_selected).collect())
}

impl WorkloadKind {
    /// Whether a reply has several results, of which any may have failed.
    pub(super) fn has_several_results(self) -> bool {
        matches!(
            self,
            WorkloadKind::Bulk
                | WorkloadKind::HranaBulk
                | WorkloadKind::HranaTransaction
                | WorkloadKind::Shop(_)
        )
    }
}

impl Workload {
    fn matches_name(&self, name: &str) -> bool {
        let rest = self.name.strip_prefix(name);
        !name.is_empty() && rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('-'))
    }

    pub(super) fn dataset(&self) -> Dataset {
        match self.kind {
            WorkloadKind::Insert
            | WorkloadKind::Bulk
            | WorkloadKind::Queue
            | WorkloadKind::HranaInsert
            | WorkloadKind::HranaBulk => Dataset::Empty,
            WorkloadKind::Point(_)
            | WorkloadKind::Range(_)
            | WorkloadKind::HranaPoint
            | WorkloadKind::HranaTransaction => Dataset::Rows,
            WorkloadKind::Backup(_) | WorkloadKind::Load => Dataset::Bytes,
            WorkloadKind::Shop(_) => Dataset::Shop,
        }
    }

    /// Rows that one request writes or reads.
    pub(super) fn rows_per_request(&self) -> u64 {
        match self.kind {
            WorkloadKind::Bulk | WorkloadKind::HranaBulk => BULK_ROWS,
            WorkloadKind::Range(_) => RANGE_ROWS,
            WorkloadKind::Shop(action) => action.rows_per_request(),
            _ => 1,
        }
    }

    /// Returns the requests to send in rotation. Empty for backups, loads and the shop. For
    /// `HranaTransaction`, each element is the output of `hrana::transaction` and not yet an HTTP
    /// request.
    pub(super) fn requests(&self, url: &BenchUrl) -> Vec<Vec<u8>> {
        let post = |target: &str, body: &str| http::request(url, "POST", target, body.as_bytes());
        let insert = format!(r#"["{INSERT}","fiona",20]"#);
        let row = || hrana::statement(INSERT, &[json!("fiona"), json!(20)]);
        let by_key = |sql, id| hrana::statement(sql, &[json!(id)]);
        match self.kind {
            WorkloadKind::HranaInsert => vec![hrana::single(url, &row())],
            WorkloadKind::HranaBulk => vec![hrana::batch(url, (0..BULK_ROWS).map(|_| row()))],
            WorkloadKind::HranaPoint => {
                spread(ROWS).map(|id| hrana::single(url, &by_key(POINT, id))).collect()
            }
            WorkloadKind::HranaTransaction => spread(ROWS)
                .map(|id| hrana::transaction([by_key(POINT, id), by_key(UPDATE, id)]))
                .collect(),
            WorkloadKind::Insert => vec![post("/db/execute", &format!("[{insert}]"))],
            WorkloadKind::Queue => vec![post("/db/execute?queue", &format!("[{insert}]"))],
            WorkloadKind::Bulk => {
                let rows: Vec<_> = (0..BULK_ROWS).map(|_| insert.as_str()).collect();
                vec![post("/db/execute?transaction", &format!("[{}]", rows.join(",")))]
            }
            WorkloadKind::Point(level) => {
                let target = format!("/db/query?level={level}");
                spread(ROWS).map(|id| post(&target, &format!(r#"[["{POINT}",{id}]]"#))).collect()
            }
            WorkloadKind::Range(level) => {
                let select = "SELECT id, name, amount FROM quorlite_bench WHERE id BETWEEN ? AND ?";
                let target = format!("/db/query?level={level}");
                let body = |low| format!(r#"[["{select}",{low},{}]]"#, low + RANGE_ROWS - 1);
                spread(ROWS - RANGE_ROWS).map(|low| post(&target, &body(low))).collect()
            }
            WorkloadKind::Backup(_) | WorkloadKind::Load | WorkloadKind::Shop(_) => Vec::new(),
        }
    }
}

/// Returns `VARIANTS` row ids that are scattered between 1 and `rows`.
fn spread(rows: u64) -> impl Iterator<Item = u64> {
    // 7919 is a prime stride.
    (0..VARIANTS).map(move |variant| 1 + variant * 7919 % rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_selects_a_workload_or_a_group() {
        let names = |list| -> Vec<_> {
            select(list).unwrap().into_iter().map(|workload| workload.name).collect()
        };
        assert_eq!(names(None).len(), ALL.len() - 9, "all but load, hrana-* and shop-*");
        assert!(!names(None).contains(&"load"), "load is asked for by name");
        assert_eq!(names(Some("load,insert")), ["insert", "load"]);
        assert_eq!(names(Some("point")).len(), 4);
        assert_eq!(names(Some("shop")), ["shop-page", "shop-mixed", "shop-sale", "shop-log"]);
        assert_eq!(names(Some("range-weak")), ["range-weak"]);
        for list in ["", "points", "poin", "insert,", "insert-"] {
            assert!(select(Some(list)).is_err(), "{list:?}");
        }
    }

    #[test]
    fn queries_stay_within_the_table() {
        assert!(spread(ROWS).all(|id| (1..=ROWS).contains(&id)), "rows there are");
        let url = BenchUrl::parse("http://h:1").unwrap();
        let last = select(Some("range-none")).unwrap()[0].requests(&url);
        assert_eq!(last.len(), 64, "one request a variant");
        let text = String::from_utf8(last[0].clone()).unwrap();
        let body =
            r#"[["SELECT id, name, amount FROM quorlite_bench WHERE id BETWEEN ? AND ?",1,100]]"#;
        assert!(text.starts_with("POST /db/query?level=none HTTP/1.1\r\nHost: h:1\r\n"), "{text}");
        assert!(text.ends_with(&format!("\r\nContent-Length: {}\r\n\r\n{body}", body.len())));
    }
}
