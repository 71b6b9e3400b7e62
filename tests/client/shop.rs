//! Tests of the `shop-*` workloads of `quorlite bench`, which simulate a shop with customers, items
//! and sales.

use std::process::{Child, Stdio};
use std::time::Duration;

use serde_json::{Value, json};

use crate::client::fake::{Fake, reply};
use crate::client::program::{command, quorlite, quorlite_alone};
use crate::support::eventually;
use crate::support::memory::least_budget;
use crate::support::server::{Options, Server};

/// Far longer than a slow host takes to fill a small shop and to write a few rows.
const DEADLINE: Duration = Duration::from_secs(120);

const SMALL: [&str; 5] = ["bench", "--customers", "95", "--clients", "2"];

const WARNING: &str = "shop: the server does not enforce foreign keys";

/// A running benchmark. Dropping it kills the process, so that its tables are not cleaned up.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

/// Runs a workload until `condition` is true on the server.
fn interrupt(server: &Server, workload: &str, condition: &str) {
    let mut bench = command(server.temp_dir());
    bench.args(SMALL).arg(server.http().to_string()).stdin(Stdio::null());
    bench.args(["--workload", workload, "--seconds", &DEADLINE.as_secs().to_string()]);
    let _running = Running(bench.spawn().unwrap());
    eventually(condition, DEADLINE, || {
        let reply = server.post("/db/query", &json!([condition])).json();
        (reply["results"][0]["values"][0][0] == 1).then_some(())
    });
}

fn briefly<'a>(more: &[&'a str]) -> Vec<&'a str> {
    [&SMALL[..], &["--seconds", "0.1"], more].concat()
}

#[test]
fn a_sale_lowers_the_stock_and_charges_the_customer() {
    let server = Options::default().flags(&["-fk", "-memory-max", &least_budget()]).start();
    for workload in ["shop-sale", "shop-mixed"] {
        interrupt(&server, workload, "SELECT count(*) > 495 FROM quorlite_bench_sale");
        let books = server.query(
            "SELECT count(*), (SELECT sum(1000000000000 - stock) FROM quorlite_bench_item), \
             sum(cents), (SELECT sum(spent) FROM quorlite_bench_customer) \
             FROM quorlite_bench_sale WHERE id > 475",
        );
        assert_eq!((&books[0][0], &books[0][2]), (&books[0][1], &books[0][3]), "{workload}");
        server.execute(&["DROP TABLE quorlite_bench_sale"]);
    }
}

#[test]
fn the_shop_has_its_size_and_the_next_run_removes_what_is_left() {
    let server = Server::fresh();
    interrupt(&server, "shop-log", "SELECT count(*) > 12 FROM quorlite_bench_item");
    for (sql, expected) in [
        (
            "SELECT count(*), count(DISTINCT name), min(length(name)) FROM quorlite_bench_customer",
            json!([95, 95, 40]),
        ),
        (
            "SELECT count(DISTINCT title), min(length(title)) FROM quorlite_bench_item \
             WHERE title NOT LIKE 'new %'",
            json!([10, 60]),
        ),
        (
            "SELECT count(*), count(DISTINCT customer), count(DISTINCT item) \
             FROM quorlite_bench_sale",
            json!([475, 95, 10]),
        ),
    ] {
        assert_eq!(server.query(sql)[0], expected, "{sql}");
    }
    assert_eq!(server.query("PRAGMA foreign_key_check"), json!([]));
    let ran = quorlite(&server, &briefly(&["--workload", "shop-page"])).run();
    assert!(ran.stdout.contains(WARNING), "{ran:?}");
    assert_eq!(server.value("SELECT count(*) FROM sqlite_schema"), 0);
}

#[test]
fn every_workload_reports_and_leaves_the_tables_of_others() {
    let server = Options::default().flags(&["-fk"]).start();
    for table in ["customer", "item", "sale"] {
        server.execute(&[&format!("CREATE TABLE {table} AS SELECT 'mine' AS note")]);
    }
    let ran = quorlite(&server, &briefly(&["--workload", "insert,shop", "--json"])).run();
    assert_eq!(ran.status, Some(0), "{ran:?}");
    let report: Value = serde_json::from_str(&ran.stdout).unwrap();
    let lines = report["lines"].as_array().unwrap();
    let names: Vec<_> = lines.iter().map(|line| &line["workload"]).collect();
    assert_eq!(names, ["insert", "shop-page", "shop-mixed", "shop-sale", "shop-log"], "{ran:?}");
    for line in lines {
        assert_eq!(line["errors"]["first"], Value::Null, "{line}");
        let expected = (line["workload"] != "insert").then_some(&Value::Bool(true));
        assert_eq!(line.get("foreign_keys"), expected, "{line}");
        for figure in ["requests_per_second", "p50_us", "p99_us"] {
            assert!(line[figure].is_number(), "{line}");
        }
    }
    let ran = quorlite(&server, &briefly(&["--workload", "shop-sale"])).run();
    assert!(ran.stdout.contains("\nshop-sale ") && !ran.stdout.contains(WARNING), "{ran:?}");
    assert_eq!(server.value("SELECT count(*) FROM sqlite_schema"), 3);
    assert_eq!(
        server.query("SELECT * FROM customer, item, sale"),
        json!([["mine", "mine", "mine"]])
    );
}

#[test]
fn a_server_that_is_slower_than_the_measurement_gets_a_rate() {
    let home = tempfile::tempdir().unwrap();
    let fake = Fake::start(|_| {
        std::thread::sleep(Duration::from_millis(200));
        reply("200 OK", &[], b"{}")
    });
    let address = fake.address.to_string();
    let arguments =
        ["bench", &address, "--workload", "insert", "--clients", "2", "--seconds", "0.1", "--json"];
    let text = quorlite_alone(home.path(), &arguments).run().expect();
    let report: Value = serde_json::from_str(&text).unwrap();
    let rate = report["lines"][0]["requests_per_second"].as_f64().unwrap();
    assert!(rate > 0.0, "{report}");
}

#[test]
fn an_error_at_the_end_of_a_reply_counts_as_a_failure() {
    let home = tempfile::tempdir().unwrap();
    let failed = json!({"results": [{"values": [["x".repeat(1000)]]}, {"error": "late"}]});
    let fake = Fake::start(move |head| {
        let is_filling = head.starts_with("POST /db/execute ");
        let body = if is_filling { "{}".to_owned() } else { failed.to_string() };
        reply("200 OK", &[], body.as_bytes())
    });
    let address = fake.address.to_string();
    let arguments = briefly(&[&address, "--workload", "shop-page,shop-sale"]);
    let ran = quorlite_alone(home.path(), &arguments).run();
    assert_eq!(ran.status, Some(1), "{ran:?}");
    assert!(ran.stderr.contains("nothing succeeded in 2 of the lines"), "{ran:?}");
}
