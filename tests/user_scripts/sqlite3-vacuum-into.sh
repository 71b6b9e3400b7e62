#!/usr/bin/env bash
# `VACUUM INTO` in `quorlite sqlite3` writes a backup on the client's machine.
source "$(dirname "$0")/lib.sh"

start_node 1
sql 'CREATE TABLE t(v); INSERT INTO t VALUES (1)'
echo 'The data is in Quorlite.' >app.db
export QUORLITE_PLACEHOLDER=$PWD/app.db
quorlite sqlite3 app.db "VACUUM INTO 'copy.db'"
prints 1 sqlite3 copy.db 'SELECT v FROM t'
