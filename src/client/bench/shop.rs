//! The `shop-*` benchmark workloads, which imitate an application: customers, items and sales, with
//! foreign keys, secondary indexes and a trigger.
//!
//! This module only builds SQL and requests, and does no I/O. The data is computed from row
//! numbers, because rqlite replaces `random()` by a single value for all rows.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use super::http;
use super::url::BenchUrl;

/// The largest shop, of about 45 GB. The multiplications in `hexadecimal` stay far below 2^63.
pub(super) const CUSTOMERS_MAX: u64 = 100_000_000;

const CUSTOMERS_PER_ITEM: u64 = 10;

const SALES_PER_CUSTOMER: u64 = 5;

/// A sale writes its own row, its item and its customer.
const ROWS_PER_SALE: u64 = 3;

/// In [`ShopAction::Mixed`], one in this many requests is a sale.
const REQUESTS_PER_SALE: u64 = 10;

/// The initial stock of an item, which even the longest run cannot sell out.
const STOCK: u64 = 1_000_000_000_000;

/// Rows per INSERT when filling a table: about 1 MB, which a server with little memory accepts.
const FILL_ROWS: u64 = 10_000;

/// A prime stride that puts the items bought by one customer on different database pages.
const ITEM_STEP: u64 = 7919;

/// Drops the sales first, because dropping the other tables would otherwise check the foreign keys
/// of every row.
pub(super) const DROP: [&str; 3] = [
    "DROP TABLE IF EXISTS quorlite_bench_sale",
    "DROP TABLE IF EXISTS quorlite_bench_item",
    "DROP TABLE IF EXISTS quorlite_bench_customer",
];

/// Creates the indexes before the rows. An index that is built afterwards has only full pages, so
/// the first sales would measure page splits.
pub(super) const CREATE: [&str; 5] = [
    "CREATE TABLE quorlite_bench_customer (id INTEGER PRIMARY KEY, email TEXT UNIQUE, name TEXT, \
     spent INTEGER NOT NULL DEFAULT 0)",
    "CREATE TABLE quorlite_bench_item (id INTEGER PRIMARY KEY, title TEXT, cents INTEGER, \
     stock INTEGER CHECK(stock >= 0))",
    "CREATE TABLE quorlite_bench_sale (id INTEGER PRIMARY KEY, \
     customer INTEGER NOT NULL REFERENCES quorlite_bench_customer, \
     item INTEGER NOT NULL REFERENCES quorlite_bench_item, \
     cents INTEGER, at TEXT DEFAULT CURRENT_TIMESTAMP)",
    "CREATE INDEX quorlite_bench_sale_customer ON quorlite_bench_sale(customer)",
    "CREATE INDEX quorlite_bench_sale_item ON quorlite_bench_sale(item)",
];

/// Probes whether the server enforces foreign keys. If it does, the INSERT fails. Otherwise the
/// DELETE leaves the shop empty again.
pub(super) const ORPHAN: [&str; 2] = [
    "INSERT INTO quorlite_bench_sale(customer, item) VALUES(0, 0)",
    "DELETE FROM quorlite_bench_sale WHERE customer = 0",
];

const TRIGGER: &str = "CREATE TRIGGER quorlite_bench_spend AFTER INSERT ON quorlite_bench_sale \
                       BEGIN UPDATE quorlite_bench_customer SET spent = spent + new.cents \
                       WHERE id = new.customer; END";

const PAGE: &str = "SELECT s.id, i.title, s.cents, s.at FROM quorlite_bench_sale s \
                    JOIN quorlite_bench_item i ON i.id = s.item \
                    WHERE s.customer = ? ORDER BY s.id DESC LIMIT 10";

const LOWER_STOCK: &str = "UPDATE quorlite_bench_item SET stock = stock - 1 WHERE id = ?";

const SELL: &str = "INSERT INTO quorlite_bench_sale(customer, item, cents) \
                    SELECT ?, id, cents FROM quorlite_bench_item WHERE id = ?";

const LOG: &str = "INSERT INTO quorlite_bench_item(title, cents, stock) VALUES(?, 1, 1)";

/// What the clients of a workload do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ShopAction {
    /// Reads a customer's last 10 sales.
    Page,
    /// `Page`, with one `Sale` in every `REQUESTS_PER_SALE` requests.
    Mixed,
    /// Lowers an item's stock and inserts a sale, in one transaction.
    Sale,
    /// Inserts one item, which involves no index, foreign key or trigger.
    Log,
}

/// The size of a shop.
#[derive(Clone, Copy, Debug)]
pub(super) struct Shop {
    pub(super) customers: u64,
}

impl ShopAction {
    /// Rows that one request writes, or that the page query returns before any further sale.
    pub(super) fn rows_per_request(self) -> u64 {
        match self {
            ShopAction::Page | ShopAction::Mixed => SALES_PER_CUSTOMER,
            ShopAction::Sale => ROWS_PER_SALE,
            ShopAction::Log => 1,
        }
    }
}

impl Shop {
    fn items(self) -> u64 {
        self.customers.div_ceil(CUSTOMERS_PER_ITEM)
    }

    /// Returns the statements that fill the tables after `CREATE`. Each is sent as a separate
    /// request.
    ///
    /// Sales are added in several passes over the customers. This spreads one customer's sales over
    /// the whole table, while each statement changes few index pages, however large the indexes
    /// are.
    pub(super) fn fill_statements(self) -> impl Iterator<Item = String> {
        let items = self.items();
        let customer = format!("i, 'c' || i || '@example.org', {}", hexadecimal(40));
        let item = format!("i, {}, 100 + i % 900, {STOCK}", hexadecimal(60));
        let sales = (0..SALES_PER_CUSTOMER).flat_map(move |pass| {
            let offset = pass * ITEM_STEP;
            let sale = format!("i, 1 + ((i - 1) / {CUSTOMERS_PER_ITEM} + {offset}) % {items}, 500");
            fill("quorlite_bench_sale(customer, item, cents)", sale, self.customers)
        });
        fill("quorlite_bench_customer(id, email, name)", customer, self.customers)
            .chain(fill("quorlite_bench_item", item, items))
            .chain(sales)
            .chain([TRIGGER.to_owned()])
    }

    /// Returns a request for a customer and an item that are chosen by hashing `seed`. Prebuilt
    /// requests would touch only a few rows, which fit into any cache.
    pub(super) fn request(self, url: &BenchUrl, action: ShopAction, seed: [usize; 3]) -> Vec<u8> {
        let bits = BuildHasherDefault::<DefaultHasher>::default().hash_one(seed);
        let (is_sale, bits) = (bits.is_multiple_of(REQUESTS_PER_SALE), bits / REQUESTS_PER_SALE);
        let (customer, item) =
            (1 + bits % self.customers, 1 + bits / self.customers % self.items());
        let page = || ("/db/query", format!(r#"[["{PAGE}",{customer}]]"#));
        let sale = || {
            let body = format!(r#"[["{LOWER_STOCK}",{item}],["{SELL}",{customer},{item}]]"#);
            ("/db/execute?transaction", body)
        };
        let (target, body) = match action {
            ShopAction::Mixed if is_sale => sale(),
            ShopAction::Mixed | ShopAction::Page => page(),
            ShopAction::Sale => sale(),
            ShopAction::Log => ("/db/execute", format!(r#"[["{LOG}","new {customer}"]]"#)),
        };
        http::request(url, "POST", target, body.as_bytes())
    }
}

/// Returns statements that insert `rows` rows. `values` are SQL expressions that may use the row
/// number `i`, which starts at 1.
fn fill(table: &'static str, values: String, rows: u64) -> impl Iterator<Item = String> {
    (0..rows.div_ceil(FILL_ROWS)).map(move |part| {
        let (first, last) = (part * FILL_ROWS + 1, rows.min((part + 1) * FILL_ROWS));
        format!(
            "INSERT INTO {table} WITH RECURSIVE n(i) AS \
             (SELECT {first} UNION ALL SELECT i + 1 FROM n WHERE i < {last}) SELECT {values} FROM n"
        )
    })
}

/// Returns an SQL expression that derives `digits` hexadecimal digits from the row number `i`.
/// Constant padding would compress unrealistically well.
fn hexadecimal(digits: u64) -> String {
    let word = |number: u64| {
        let factor = (number + 1).pow(3) * 2_654_435_761 % (1 << 32);
        format!("printf('%08X', i * {factor} % 4294967291)")
    };
    let words: Vec<String> = (0..digits.div_ceil(8)).map(word).collect();
    format!("substr({}, 1, {digits})", words.join(" || "))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use serde_json::Value;

    use super::*;

    /// The bodies of 5,000 requests to a shop of 95 customers.
    fn bodies(action: ShopAction) -> Vec<Value> {
        let url = BenchUrl::parse("http://h:1").unwrap();
        let body = |count| {
            let request = Shop { customers: 95 }.request(&url, action, [0, 0, count]);
            let text = String::from_utf8(request).unwrap();
            serde_json::from_str(text.split_once("\r\n\r\n").unwrap().1).unwrap()
        };
        (0..5_000).map(body).collect()
    }

    #[test]
    fn requests_cover_exactly_the_existing_customers_and_items() {
        let keys = |action, pointer| -> BTreeSet<u64> {
            let key = |body: &Value| body.pointer(pointer).unwrap().as_u64().unwrap();
            bodies(action).iter().map(key).collect()
        };
        assert_eq!(keys(ShopAction::Page, "/0/1"), (1..=95).collect());
        assert_eq!(keys(ShopAction::Sale, "/1/1"), (1..=95).collect());
        assert_eq!(keys(ShopAction::Sale, "/1/2"), (1..=10).collect());
    }

    #[test]
    fn a_tenth_of_the_mix_are_sales() {
        let bodies = bodies(ShopAction::Mixed);
        let count = |sql| bodies.iter().filter(|body| body[0][0] == sql).count();
        assert!((400..600).contains(&count(LOWER_STOCK)), "{}", count(LOWER_STOCK));
        assert_eq!(count(LOWER_STOCK) + count(PAGE), bodies.len());
    }

    #[test]
    fn a_large_table_is_filled_in_parts_without_a_gap() {
        let parts: Vec<String> = fill("t", "i".to_owned(), FILL_ROWS + 1).collect();
        assert_eq!(parts.len(), 2);
        for (part, (first, last)) in parts.iter().zip([(1, 10_000), (10_001, 10_001)]) {
            let range = format!("(SELECT {first} UNION ALL SELECT i + 1 FROM n WHERE i < {last})");
            assert!(part.contains(&range), "{part}");
        }
    }
}
