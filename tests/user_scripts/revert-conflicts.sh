#!/usr/bin/env bash
# `revert --conflicts` reverts the conflict-free rows, and writes the others to a SQLite file.
source "$(dirname "$0")/lib.sh"

start_node 1
sql 'CREATE TABLE stock(id INTEGER PRIMARY KEY, n); INSERT INTO stock VALUES (1, 10), (2, 20), (3, 30)'
sql 'UPDATE stock SET n = 100'
sql 'UPDATE stock SET n = 50 WHERE id = 2'
exits 14 quorlite revert "$(entry_of 'n = 100')" --conflicts conflicts.db
rows '10 50 30' 'SELECT n FROM stock'
prints 1 sqlite3 -readonly conflicts.db 'SELECT count(*) > 0 FROM sqlite_master'
