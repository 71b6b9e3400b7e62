#!/usr/bin/env bash
# `undo --dry-run` reports how many writes an undo would revert, and a script cannot discard them by
# accident.
source "$(dirname "$0")/lib.sh"

start_node 1
sql 'CREATE TABLE t(v)'
quorlite backup -o app.db
quorlite restore app.db
sql 'INSERT INTO t VALUES (1)'
sql 'INSERT INTO t VALUES (2)'
json '.later_writes.count == 2' quorlite undo --dry-run --json
exits 1 quorlite undo --yes
rows '1 2' 'SELECT v FROM t'
