#!/usr/bin/env bash
# `--placeholder` in the settings file names the cluster, and other names go to the real sqlite3.
source "$(dirname "$0")/lib.sh"

start_node 1
sql 'CREATE TABLE t(v); INSERT INTO t VALUES (1)'
echo 'The data is in Quorlite.' >app.db
echo "--placeholder=$PWD/app.db" >client.conf
export QUORLITE_CONFIG=$PWD/client.conf
mkdir bin
ln -s "$(command -v quorlite)" bin/sqlite3
PATH=$PWD/bin:$PATH sh -e <<'END'
sqlite3 test.db 'DROP TABLE IF EXISTS t; CREATE TABLE t(v); INSERT INTO t VALUES (7)'
sqlite3 app.db 'INSERT INTO t VALUES (2)'
END
prints 7 sqlite3 test.db 'SELECT v FROM t'
rows '1 2' 'SELECT v FROM t'
