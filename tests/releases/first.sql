-- What each release stores before its takeover. Never change this file: the packed data came from it.
PRAGMA user_version = 7;
CREATE TABLE customers(id INTEGER PRIMARY KEY AUTOINCREMENT, name TEXT NOT NULL COLLATE NOCASE,
    spent REAL DEFAULT 0, shown AS (upper(name)));
CREATE TABLE orders(customer REFERENCES customers ON DELETE CASCADE, price REAL CHECK(price > 0));
CREATE TABLE "odd ""names"""(key TEXT PRIMARY KEY, value ANY) STRICT, WITHOUT ROWID;
CREATE INDEX dear ON orders(price) WHERE price > 10;
CREATE VIEW best AS SELECT name FROM customers ORDER BY spent DESC;
CREATE VIRTUAL TABLE notes USING fts5(text);
CREATE VIRTUAL TABLE places USING rtree(id, west, east);
CREATE TRIGGER paid AFTER INSERT ON orders BEGIN
    UPDATE customers SET spent = spent + new.price WHERE id = new.customer;
END;
INSERT INTO customers(name) VALUES('ann'), ('bob'), ('gone');
DELETE FROM customers WHERE name = 'gone';
INSERT INTO orders VALUES(1, 0.1), (2, 12.5), (2, 1e21);
INSERT INTO "odd ""names""" VALUES('null', NULL), ('least', -9223372036854775808), ('whole', 2.0),
    ('endless', 9e999), ('bytes', x'00ff'), ('long', printf('%.9000c', 'x')),
    ('text', 'it''s' || char(10, 13, 233, 128512));
INSERT INTO notes VALUES('the quick brown fox');
INSERT INTO places VALUES(1, 2.5, 3.5);
