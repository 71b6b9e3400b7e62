#!/usr/bin/env bash
# Without a placeholder, the file name means the cluster, also in calls that replace or drop data.
source "$(dirname "$0")/../lib.sh"

start_node 1
sql 'CREATE TABLE t(v); INSERT INTO t VALUES (1)'
quorlite sqlite3 test.db '.backup old.db'
quorlite sqlite3 test.db 'DROP TABLE t'
prints '' quorlite tables
quorlite sqlite3 test.db '.restore old.db'
rows 1 'SELECT v FROM t'
