//! Test data for `mistakes`: schemas like those of real applications, each with typical mistakes
//! and everyday writes.
//!
//! In the SQL, `?` stands for a number from 1 to 12, and `#` for a unique number. `FROM n` selects
//! the numbers 1 to 30. A column `stamp` holds the time of the row's last change, and the table
//! `audit` is an audit log.

pub(super) struct SampleApp {
    pub(super) name: &'static str,
    pub(super) schema: &'static str,
    pub(super) mistakes: &'static [&'static str],
    pub(super) writes: &'static [&'static str],
    /// Usually fills a new column from the existing rows, and adds the triggers that maintain it.
    pub(super) migration: &'static str,
}

pub(super) const SAMPLE_APPS: [SampleApp; 4] = [MUSIC, TRADE, FILMS, BANK];

/// Integer keys without AUTOINCREMENT, and no cascades.
const MUSIC: SampleApp = SampleApp {
    name: "music",
    schema: "
    CREATE TABLE artist(id INTEGER PRIMARY KEY, name TEXT);
    CREATE TABLE album(id INTEGER PRIMARY KEY, artist REFERENCES artist, title TEXT);
    CREATE TABLE track(id INTEGER PRIMARY KEY, album REFERENCES album, name, composer, price NUMERIC);
    CREATE TABLE listed(list INT, track REFERENCES track, PRIMARY KEY(list, track));
    CREATE TABLE customer(id INTEGER PRIMARY KEY, name, city, phone);
    CREATE TABLE invoice(id INTEGER PRIMARY KEY, customer REFERENCES customer, total);
    CREATE TABLE line(id INTEGER PRIMARY KEY, invoice REFERENCES invoice, track REFERENCES track, n);
    CREATE INDEX of_invoice ON line(invoice);
    INSERT INTO artist SELECT i, 'a' || i FROM n; INSERT INTO album SELECT i, i % 9 + 1, i FROM n;
    INSERT INTO track SELECT i, i % 11 + 1, 't' || i, 'c' || i, 0.99 FROM n;
    INSERT INTO listed SELECT i % 4, i FROM n;
    INSERT INTO customer SELECT i, 'c' || i, 'x', i * 111 FROM n;
    INSERT INTO invoice SELECT i, i % 12 + 1, i FROM n;
    INSERT INTO line SELECT i, i % 10 + 1, 31 - i, 1 FROM n",
    mistakes: &[
        "DELETE FROM line WHERE invoice < ? + 1",
        "DELETE FROM listed",
        "UPDATE track SET price = 0",
        "UPDATE customer SET phone = NULL WHERE id > ?",
        "ALTER TABLE customer DROP COLUMN phone",
        "ALTER TABLE track DROP COLUMN composer",
        "DROP TABLE listed",
        "INSERT INTO listed SELECT 7, id FROM track",
    ],
    writes: &[
        "UPDATE customer SET city = 'c#' WHERE id = ? + ? + 6",
        "UPDATE track SET name = 'n#' WHERE id = ? + ? + 6",
        "UPDATE invoice SET total = # WHERE id = ?",
        "UPDATE track SET price = # WHERE id = ?",
        "INSERT INTO customer(name, city) VALUES('n#', 'y')",
        "INSERT INTO invoice(customer, total) VALUES(?, #)",
        "INSERT INTO line(invoice, track, n) VALUES(?, ?, #)",
        "INSERT INTO track(album, name) VALUES(?, 't#')",
        "INSERT INTO listed VALUES(#, ?)",
        "DELETE FROM line WHERE id = ?",
        "DELETE FROM invoice WHERE id = ? + 12",
    ],
    migration: "ALTER TABLE invoice ADD lines DEFAULT 0;
    UPDATE invoice SET lines = (SELECT count(*) FROM line WHERE invoice = invoice.id);
    CREATE TRIGGER more AFTER INSERT ON line
      BEGIN UPDATE invoice SET lines = lines + 1 WHERE id = new.invoice; END;
    CREATE TRIGGER less AFTER DELETE ON line
      BEGIN UPDATE invoice SET lines = lines - 1 WHERE id = old.invoice; END",
};

/// Text keys and two-column keys, and a stock count that the application maintains.
const TRADE: SampleApp = SampleApp {
    name: "trade",
    schema: "
    CREATE TABLE client(code TEXT PRIMARY KEY, company, contact, fax);
    CREATE TABLE product(id INTEGER PRIMARY KEY AUTOINCREMENT, name, price, stock CHECK(stock > -99));
    CREATE TABLE sale(id INTEGER PRIMARY KEY AUTOINCREMENT, client REFERENCES client, shipped, note);
    CREATE TABLE detail(sale REFERENCES sale ON DELETE CASCADE, product REFERENCES product, n,
                        PRIMARY KEY(sale, product)) WITHOUT ROWID;
    CREATE VIEW sold AS SELECT name, sum(n) FROM detail JOIN product ON id = product GROUP BY 1;
    INSERT INTO client SELECT 'K' || i, 'c' || i, 'p' || i, i FROM n;
    INSERT INTO product SELECT i, 'p' || i, i * 2, 50 FROM n;
    INSERT INTO sale SELECT i, 'K' || (i % 12 + 1), NULL, i FROM n;
    INSERT INTO detail SELECT i, i % 7 + 1, i FROM n UNION SELECT i, 9, 1 FROM n",
    mistakes: &[
        "DELETE FROM sale WHERE id > ? + 6",
        "DELETE FROM detail WHERE product = 9",
        "UPDATE product SET price = price * 100",
        "UPDATE product SET stock = 0",
        "UPDATE client SET company = 'oops'",
        "ALTER TABLE client DROP COLUMN fax",
        "DROP VIEW sold",
    ],
    writes: &[
        "UPDATE client SET contact = 'p#' WHERE code = 'K?'",
        "UPDATE product SET stock = stock - ? WHERE id = ?",
        "UPDATE product SET name = 'n#' WHERE id = ?",
        "UPDATE sale SET shipped = # WHERE id = ?",
        "UPDATE detail SET n = # WHERE sale = ?",
        "INSERT INTO client(code, company) VALUES('N#', 'n')",
        "INSERT INTO sale(client) VALUES('K?')",
        "INSERT INTO detail VALUES(?, ? + 12, #)",
        "DELETE FROM sale WHERE id = ?",
    ],
    migration: "ALTER TABLE product ADD sold;
    UPDATE product SET sold = (SELECT total(n) FROM detail WHERE product = id);
    CREATE TRIGGER more AFTER INSERT ON detail
      BEGIN UPDATE product SET sold = sold + new.n WHERE id = new.product; END",
};

/// Each table has triggers that record the time of a row's last change.
const FILMS: SampleApp = SampleApp {
    name: "films",
    schema: "
    CREATE TABLE actor(id INTEGER NOT NULL, first, last, stamp DEFAULT 0, PRIMARY KEY(id));
    CREATE TABLE film(id INT NOT NULL, title, rate, rating, stamp DEFAULT 0, PRIMARY KEY(id));
    CREATE TABLE role(actor INT REFERENCES actor ON UPDATE CASCADE,
      film INT REFERENCES film ON UPDATE CASCADE, stamp DEFAULT 0, PRIMARY KEY(actor, film));
    CREATE TABLE member(id INT PRIMARY KEY, email, active, stamp DEFAULT 0);
    CREATE TABLE rental(id INT PRIMARY KEY, film REFERENCES film, member REFERENCES member,
      returned, stamp DEFAULT 0);
    INSERT INTO actor(id, first, last) SELECT i, 'f' || i, 'l' || i FROM n;
    INSERT INTO film(id, title, rate, rating) SELECT i, 't' || i, 4.99, 'G' FROM n;
    INSERT INTO role(actor, film) SELECT i % 12 + 1, i FROM n;
    INSERT INTO member(id, email, active) SELECT i, 'e' || i, 1 FROM n;
    INSERT INTO rental(id, film, member) SELECT i, i % 11 + 1, i % 12 + 1 FROM n;
    STAMP actor; STAMP film; STAMP role; STAMP member; STAMP rental",
    mistakes: &[
        "UPDATE film SET rate = 0",
        "UPDATE member SET active = 0",
        "UPDATE actor SET last = 'x' WHERE id < ? + 3",
        "DELETE FROM role WHERE film > ?",
        "DELETE FROM rental WHERE id > ?",
        "ALTER TABLE film DROP COLUMN rating",
        "DROP TABLE role",
    ],
    writes: &[
        "UPDATE film SET title = 'n#' WHERE id = ?",
        "UPDATE member SET email = 'e#' WHERE id = ?",
        "UPDATE actor SET first = 'f#' WHERE id = ?",
        "UPDATE rental SET returned = # WHERE id = ?",
        "INSERT INTO rental(id, film, member) VALUES(#, ?, ?)",
        "INSERT INTO member(id, email) VALUES(#, 'new')",
        "INSERT INTO film(id, title) VALUES(#, 'new')",
        "INSERT INTO role(actor, film) VALUES(? + 12, ?)",
        "DELETE FROM rental WHERE id = ?",
    ],
    migration: "ALTER TABLE member ADD rentals;
    CREATE TRIGGER more AFTER INSERT ON rental BEGIN UPDATE member
      SET rentals = (SELECT count(*) FROM rental WHERE member = new.member) WHERE id = new.member; END;
    UPDATE member SET rentals = (SELECT count(*) FROM rental WHERE member = member.id)",
};

/// Triggers maintain a balance, a counter, a maximum that they recompute, and an audit log.
const BANK: SampleApp = SampleApp {
    name: "bank",
    schema: "
    CREATE TABLE account(id INTEGER PRIMARY KEY, owner, balance DEFAULT 0, moves DEFAULT 0, stamp DEFAULT 0);
    CREATE TABLE payment(id INTEGER PRIMARY KEY AUTOINCREMENT,
      account REFERENCES account ON DELETE CASCADE, amount, note);
    CREATE TABLE bill(id INTEGER PRIMARY KEY, title, highest);
    CREATE TABLE item(id INTEGER PRIMARY KEY AUTOINCREMENT, bill REFERENCES bill, price);
    CREATE TABLE audit(what);
    CREATE TRIGGER paid AFTER INSERT ON payment BEGIN
      UPDATE account SET balance = balance + new.amount, moves = moves + 1 WHERE id = new.account; END;
    CREATE TRIGGER unpaid AFTER DELETE ON payment BEGIN INSERT INTO audit VALUES(old.id);
      UPDATE account SET balance = balance - old.amount, moves = moves - 1 WHERE id = old.account; END;
    CREATE TRIGGER repaid AFTER UPDATE OF amount ON payment BEGIN
      UPDATE account SET balance = balance - old.amount + new.amount WHERE id = new.account; END;
    CREATE TRIGGER put AFTER INSERT ON item BEGIN UPDATE bill
      SET highest = (SELECT max(price) FROM item WHERE bill = new.bill) WHERE id = new.bill; END;
    CREATE TRIGGER taken AFTER DELETE ON item BEGIN UPDATE bill
      SET highest = (SELECT max(price) FROM item WHERE bill = old.bill) WHERE id = old.bill; END;
    INSERT INTO account(id, owner) SELECT i, 'o' || i FROM n; INSERT INTO bill SELECT i, i, NULL FROM n;
    INSERT INTO payment SELECT i, i % 12 + 1, i * 10, NULL FROM n;
    INSERT INTO item SELECT i, i % 12 + 1, i * 7 % 31 FROM n;
    STAMP account",
    mistakes: &[
        "DELETE FROM payment WHERE id > ?",
        "UPDATE payment SET amount = 0 WHERE id > ?",
        "INSERT INTO payment(account, amount) SELECT account, amount FROM payment",
        "UPDATE account SET balance = 0",
        "DELETE FROM account WHERE id = ?",
        "DELETE FROM item WHERE id = ? + 12",
        "DROP TRIGGER paid",
    ],
    writes: &[
        "INSERT INTO payment(account, amount) VALUES(?, #)",
        "INSERT INTO payment(account, amount) VALUES(?, -#)",
        "UPDATE payment SET note = 'n#' WHERE id = ?",
        "UPDATE payment SET amount = # WHERE id = ?",
        "DELETE FROM payment WHERE id = ?",
        "UPDATE account SET owner = 'o#' WHERE id = ?",
        "UPDATE bill SET title = 't#' WHERE id = ?",
        "INSERT INTO item(bill, price) VALUES(?, ?)",
        "DELETE FROM item WHERE id = ?",
    ],
    migration: "UPDATE account SET balance = 0 WHERE id < 5",
};
