#!/usr/bin/env bash
# `restore` and `boot` replace the database, `undo` reverts that, and a truncated file is refused.
source "$(dirname "$0")/lib.sh"

start_node 1
sql 'CREATE TABLE t(v); INSERT INTO t VALUES (1)'
quorlite backup -o app.db
sql 'INSERT INTO t VALUES (2)'
quorlite restore --dry-run app.db
head -c 5000 app.db >half.db
exits 7 quorlite restore half.db
rows '1 2' 'SELECT v FROM t'

json '.verified and .bytes > 0' quorlite restore --json app.db
json '.bytes > 0' quorlite undo --dry-run --json
rows 1 'SELECT v FROM t'
quorlite undo
rows '1 2' 'SELECT v FROM t'
quorlite undo --yes
rows 1 'SELECT v FROM t'

sqlite3 local.db 'CREATE TABLE u(v); INSERT INTO u VALUES (7)'
quorlite boot local.db
prints u quorlite tables
gzip <app.db | quorlite restore -
prints t quorlite tables
