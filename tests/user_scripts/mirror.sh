#!/usr/bin/env bash
# `mirror` keeps a plain SQLite file up to date, which stays readable without the cluster.
source "$(dirname "$0")/lib.sh"

start_node 1
sql 'CREATE TABLE t(v); INSERT INTO t VALUES (1)'
quorlite mirror --once once.db
prints 1 sqlite3 -readonly once.db 'SELECT sum(v) FROM t'
quorlite mirror live.db &
eventually prints 1 sqlite3 -readonly live.db 'SELECT sum(v) FROM t'
sql 'INSERT INTO t VALUES (2)'
eventually prints 3 sqlite3 -readonly live.db 'SELECT sum(v) FROM t'
crash_node 1
prints 3 sqlite3 -readonly live.db 'SELECT sum(v) FROM t'
json '. >= 0' quorlite mirror --age once.db
