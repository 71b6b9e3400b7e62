#!/usr/bin/env bash
# A script for sqlite3 takes a `.backup`, edits it, restores it, and removes its directory.
source "$(dirname "$0")/lib.sh"

start_node 1
sql 'CREATE TABLE t(v); INSERT INTO t VALUES (1), (2)'
echo 'The data is in Quorlite.' >app.db
export QUORLITE_PLACEHOLDER=$PWD/app.db
mkdir staging
quorlite sqlite3 app.db '.backup staging/copy.db'
sqlite3 staging/copy.db 'DELETE FROM t WHERE v = 2'
exits 1 quorlite sqlite3 app.db '.restore staging/copy.db'
rm staging/copy.db.json
quorlite sqlite3 app.db '.restore staging/copy.db'
rows 1 'SELECT v FROM t'
rm staging/*
rmdir staging
