#!/usr/bin/env bash
# `diff` exits with 0 whether or not the sides differ, and its SQL turns one side into the other.
source "$(dirname "$0")/lib.sh"

start_node 1
sql 'CREATE TABLE t(id INTEGER PRIMARY KEY, v); CREATE TABLE same(v); INSERT INTO t VALUES (1, 1), (2, 2)'
quorlite backup -o old.db
json '.equal and .differences == []' quorlite diff old.db live --json
sql 'DELETE FROM t WHERE id = 1; UPDATE t SET v = 20; INSERT INTO t VALUES (3, 3), (4, 4)'
json '.equal == false and (.differences | map([.name, .rows.added.count, .rows.changed.count,
    .rows.removed.count]) == [["t", 2, 1, 1]])' quorlite diff old.db live --json
json .equal quorlite diff old.db live --table same --json
quorlite diff old.db live --sql >changes.sql
cp old.db copy.db
sqlite3 -bail copy.db <changes.sql
prints $'2|20\n3|3\n4|4' sqlite3 copy.db 'SELECT * FROM t'
