#!/usr/bin/env bash
# Without a placeholder, a relative file name means the cluster in every directory.
source "$(dirname "$0")/../lib.sh"

start_node 1
sql 'CREATE TABLE t(v)'
quorlite sqlite3 app.db 'INSERT INTO t VALUES (1)'
mkdir reports
cd reports
quorlite sqlite3 app.db 'INSERT INTO t VALUES (2)'
rows '1 2' 'SELECT v FROM t'
