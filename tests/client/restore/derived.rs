//! Tests reverts and table restores of totals that depend on generated columns or views, or that
//! are so large that a small amount looks like rounding. Each case once succeeded with a wrong
//! total.

use crate::client::program::quorlite;
use crate::support::server::Server;

const INVOICES: &str = "
    CREATE TABLE total(id INTEGER PRIMARY KEY, n); INSERT INTO total VALUES(1, 0);
    CREATE TABLE line(id INTEGER PRIMARY KEY, qty, price, net AS (qty * price), gross AS (net));
    CREATE TRIGGER i AFTER INSERT ON line BEGIN UPDATE total SET n = n + new.gross; END;
    CREATE TRIGGER d AFTER DELETE ON line BEGIN UPDATE total SET n = n - old.gross; END;
    CREATE TRIGGER u AFTER UPDATE ON line BEGIN UPDATE total SET n = n - old.gross + new.gross; END;
    INSERT INTO line VALUES(1, 2, 10)";

const THROUGH_VIEW: &str = "
    CREATE TABLE total(id INTEGER PRIMARY KEY, n); INSERT INTO total VALUES(1, 30);
    CREATE TABLE line(id INTEGER PRIMARY KEY, amount, deleted);
    INSERT INTO line VALUES(1, 10, 0), (2, 20, 0);
    CREATE VIEW kept AS SELECT * FROM line WHERE NOT deleted;
    CREATE TRIGGER u AFTER UPDATE ON line BEGIN
      UPDATE total SET n = (SELECT sum(amount) FROM kept); END";

const STOCK: &str = "
    CREATE TABLE total(id INTEGER PRIMARY KEY, n, reserved, free AS (n - reserved));
    INSERT INTO total VALUES(1, 20, 0);
    CREATE VIEW stocked AS SELECT id FROM total WHERE n > 50;
    CREATE VIEW listed AS SELECT id, reserved, n FROM total";

const LARGE_TOTAL: &str = "
    CREATE TABLE total(id INTEGER PRIMARY KEY, n REAL); INSERT INTO total VALUES(1, 2e9)";

const FEES: &str = "
    CREATE TABLE line(id INTEGER PRIMARY KEY, amount REAL);
    CREATE TRIGGER i AFTER INSERT ON line BEGIN UPDATE total SET n = n + new.amount; END;
    CREATE TRIGGER d AFTER DELETE ON line BEGIN UPDATE total SET n = n - old.amount; END";

const RESTORE: &str = "restore --table line good.db --yes";
const RESTORE_BOTH: &str = "restore --table line --table total good.db --yes";
const REVERT: &str = "revert ENTRY --yes";

/// Runs `start`, takes a backup, and runs `mistake`, `later` and `command`. Returns the total, or
/// `None` if the command was refused and changed nothing.
fn total_after([start, mistake, later]: [&str; 3], command: &str) -> Option<f64> {
    let server = Server::fresh();
    server.execute(&[start]);
    quorlite(&server, &["backup", "good.db"]).run().expect();
    server.execute(&[mistake]);
    let entry = server.get("/db/digest").json()["index"].to_string();
    if !later.is_empty() {
        server.execute(&[later]);
    }
    let digest = || server.get("/db/digest").json()["digest"].take();
    let (before, command) = (digest(), command.replace("ENTRY", &entry));
    let output = quorlite(&server, &command.split(' ').collect::<Vec<_>>()).run();
    if output.status == Some(if command.contains("--conflicts") { 14 } else { 0 }) {
        return Some(server.value("SELECT n FROM total").as_f64().expect("a number"));
    }
    assert_eq!((output.status, digest()), (Some(1), before), "{output:?}");
    None
}

#[test]
fn a_total_depends_on_the_columns_behind_generated_columns_and_views() {
    let (price, delete) =
        ("UPDATE line SET price = 100", "UPDATE line SET deleted = 1 WHERE id = 1");
    let sell = "UPDATE total SET n = n - 1 WHERE id = 1 AND free > 0";
    let if_stocked = "UPDATE total SET n = n - 1 WHERE id IN stocked";
    let if_listed = "UPDATE total SET n = n - 1 WHERE id = (SELECT id FROM listed)";
    for (steps, command, expected) in [
        ([INVOICES, price, ""], REVERT, Some(20.0)),
        ([INVOICES, price, ""], RESTORE, None),
        ([INVOICES, price, ""], RESTORE_BOTH, Some(20.0)),
        ([INVOICES, price, "UPDATE line SET qty = 3"], REVERT, None),
        ([THROUGH_VIEW, delete, ""], REVERT, Some(30.0)),
        ([THROUGH_VIEW, delete, ""], RESTORE, None),
        ([THROUGH_VIEW, delete, ""], RESTORE_BOTH, Some(30.0)),
        ([STOCK, "UPDATE total SET n = 0", sell], REVERT, None),
        ([STOCK, "UPDATE total SET n = 99", if_stocked], REVERT, None),
        ([STOCK, "UPDATE total SET n = 99", if_listed], REVERT, None),
        ([STOCK, "UPDATE total SET n = 99", "UPDATE total SET n = n + free"], REVERT, None),
        ([STOCK, "UPDATE total SET n = 99", "UPDATE total SET n = n - 1"], REVERT, Some(19.0)),
    ] {
        assert_eq!(total_after(steps, command), expected, "{command}: {steps:?}");
    }
}

#[test]
fn a_small_amount_is_not_mistaken_for_rounding() {
    let with_fees = format!("{LARGE_TOTAL}; {FEES}; INSERT INTO line VALUES(1, 0.01)");
    assert_eq!(total_after([&with_fees, "DROP TABLE line", FEES], RESTORE), Some(2e9 + 0.01));

    let (huge, cents) = ("UPDATE total SET n = 378282246310005", "UPDATE total SET n = n - 0.03");
    assert_eq!(total_after([LARGE_TOTAL, huge, cents], REVERT), None);
    let decimal = "CREATE TABLE total(id INTEGER PRIMARY KEY, n DECIMAL);
                   INSERT INTO total VALUES(1, 100.25)";
    assert_eq!(total_after([decimal, huge, cents], REVERT), None);
    let start = format!("{LARGE_TOTAL}; UPDATE total SET n = 5e12");
    let steps = [&start, "UPDATE total SET n = n + 1000", "UPDATE total SET n = n + 5"];
    assert_eq!(total_after(steps, REVERT), None);
    assert_eq!(total_after([LARGE_TOTAL, steps[1], steps[2]], REVERT), Some(2e9 + 5.0));

    let payments = format!(
        "{LARGE_TOTAL}; CREATE TABLE line(id INTEGER PRIMARY KEY, amount, paid, note);
         CREATE TRIGGER p AFTER UPDATE OF paid ON line BEGIN UPDATE total SET n = n + new.amount; END"
    );
    let pay = "BEGIN; INSERT INTO line VALUES(1, 1.5, 0, ''), (2, 0.25, 0, '');
               UPDATE line SET paid = 1; COMMIT";
    let steps = [&payments, pay, "UPDATE line SET note = 'checked' WHERE id = 1"];
    // The trigger ties both payments to the total, so all three rows stay.
    assert_eq!(total_after(steps, "revert ENTRY --conflicts c.db --yes"), Some(2e9 + 1.75));
}
