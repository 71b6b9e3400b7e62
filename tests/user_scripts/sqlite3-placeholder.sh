#!/usr/bin/env bash
# With a placeholder, its paths mean the cluster, and other names go to the real sqlite3.
source "$(dirname "$0")/lib.sh"

start_node 1
sql 'CREATE TABLE t(v); INSERT INTO t VALUES (1)'
echo 'The data is in Quorlite.' >app.db
export QUORLITE_PLACEHOLDER=$PWD/app.db
mkdir sub
prints 1 quorlite sqlite3 sub/../app.db 'SELECT v FROM t'
quorlite sqlite3 test.db 'DROP TABLE IF EXISTS t; CREATE TABLE t(v); INSERT INTO t VALUES (2)'
prints 2 sqlite3 test.db 'SELECT v FROM t'
prints 0 quorlite sqlite3 :memory: 'SELECT count(*) FROM sqlite_master'
rows 1 'SELECT v FROM t'
rm app.db
exits 2 quorlite sqlite3 app.db 'SELECT v FROM t'
