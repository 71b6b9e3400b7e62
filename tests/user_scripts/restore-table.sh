#!/usr/bin/env bash
# `restore --table` restores one table, and `--only-missing` keeps its newer rows.
source "$(dirname "$0")/lib.sh"

start_node 1
sql "CREATE TABLE customers(id INTEGER PRIMARY KEY, name); CREATE TABLE orders(id INTEGER PRIMARY KEY);
    INSERT INTO customers VALUES (1, 'ann'), (2, 'bob'), (3, 'cy')"
quorlite backup -o monday.db
sql "DELETE FROM customers WHERE id = 2; INSERT INTO customers VALUES (9, 'di'); INSERT INTO orders VALUES (70)"
quorlite restore --table customers --only-missing monday.db
rows 'ann bob cy di' 'SELECT name FROM customers'
quorlite restore --table customers monday.db
rows 'ann bob cy' 'SELECT name FROM customers'
sql 'DROP TABLE customers'
quorlite restore --table customers monday.db
rows 'ann bob cy' 'SELECT name FROM customers'
rows 70 'SELECT id FROM orders'
