#!/usr/bin/env bash
# A dump loads into sqlite3, and into another cluster with `restore`, `script` or `execute`.
source "$(dirname "$0")/lib.sh"

start_node 1
sql "CREATE TABLE t(id INTEGER PRIMARY KEY, v); CREATE TABLE other(v);
    INSERT INTO t VALUES (1, 'it''s'), (5, x'00ff'), (9, 2.0)"
expected="1|'it''s' 5|X'00FF' 9|2.0"
quorlite dump >all.sql
prints "${expected// /$'\n'}" sqlite3 :memory: '.read all.sql' 'SELECT id, quote(v) FROM t'
quorlite dump t --compress -o t.sql.gz

start_node 2
on 2 quorlite restore t.sql.gz
on 2 prints t quorlite tables
for command in restore script execute; do
    on 2 sql 'DROP TABLE t; DROP TABLE IF EXISTS other'
    on 2 quorlite "$command" - <all.sql
    on 2 rows "$expected" 'SELECT id, quote(v) FROM t'
done
