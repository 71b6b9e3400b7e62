#!/usr/bin/env bash
# `PRAGMA foreign_keys=OFF` in the standard input of `execute` also applies to later calls.
source "$(dirname "$0")/../lib.sh"

start_node 1 -fk
sql 'CREATE TABLE authors(id INTEGER PRIMARY KEY); CREATE TABLE books(author REFERENCES authors ON DELETE CASCADE);
    INSERT INTO authors VALUES (1), (2); INSERT INTO books VALUES (1), (2)'
quorlite execute <<'END'
PRAGMA foreign_keys=OFF;
CREATE TABLE new_authors(id INTEGER PRIMARY KEY, name TEXT);
INSERT INTO new_authors(id) SELECT id FROM authors;
END
quorlite execute <<'END'
DROP TABLE authors;
ALTER TABLE new_authors RENAME TO authors;
PRAGMA foreign_keys=ON;
END
rows '1 2' 'SELECT author FROM books'
exits 1 quorlite execute 'INSERT INTO books VALUES (3)'
