#!/usr/bin/env bash
# `history` finds a statement, and other commands read or restore the state before it.
source "$(dirname "$0")/lib.sh"

start_node 1
sql 'CREATE TABLE t(id INTEGER PRIMARY KEY)'
sql 'INSERT INTO t VALUES (1), (2), (3)'
sql 'DELETE FROM t WHERE id > ?' 1
sql 'INSERT INTO t VALUES (9)'
json '.sql == "DELETE FROM t WHERE id > ?" and .parameters == [1] and .rows == 2 and .unix_ms > 0' \
    quorlite history --json --table t --grep delete
json '.sql == "INSERT INTO t VALUES (9)"' quorlite history --json -n 1
entry=$(entry_of delete)
rows '1 2 3' --before "$entry" 'SELECT id FROM t'
json '.equal == false' quorlite diff "before:$entry" live --json
quorlite restore --before "$entry" -o past.db
prints 6 sqlite3 past.db 'SELECT sum(id) FROM t'
rows '1 9' 'SELECT id FROM t'
quorlite restore --before "$entry" --yes
rows '1 2 3' 'SELECT id FROM t'
quorlite history --forget --yes
fails quorlite query --before "$entry" 'SELECT id FROM t'
