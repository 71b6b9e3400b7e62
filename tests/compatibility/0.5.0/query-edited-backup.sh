#!/usr/bin/env bash
# `query --in` reads a backup that was edited after its sidecar was written.
source "$(dirname "$0")/../lib.sh"

start_node 1
sql 'CREATE TABLE t(v); INSERT INTO t VALUES (1), (2)'
quorlite backup -o copy.db
sqlite3 copy.db 'DELETE FROM t WHERE v = 2'
rows 1 --in copy.db 'SELECT v FROM t'
