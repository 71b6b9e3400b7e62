#!/usr/bin/env bash
# The shell runs SQL and dot commands from a pipe. An error stops it, unless it has `--keep-going`.
source "$(dirname "$0")/lib.sh"

start_node 1
batch() { printf '%s\n' "$@" | quorlite --batch; }
echo 'INSERT INTO t VALUES (2);' >more.sql
batch 'CREATE TABLE t(v);' 'INSERT INTO t VALUES (1);' '.read more.sql'
prints $'v\n1\n2' batch '.mode csv' 'SELECT v FROM t;'
json '. == [{n: 2}]' batch '.mode json' '.consistency strong' 'SELECT count(*) AS n FROM t;'
batch '.mode list' '.output rows.txt' 'SELECT v FROM t;'
prints $'1\n2' cat rows.txt
batch .tables .schema .indexes .status .nodes .leader .ready .help
exits 1 batch 'SELECT * FROM missing;'

batch '.backup copy.db' '.dump copy.sql'
prints $'1\n2' sqlite3 :memory: '.read copy.sql' 'SELECT v FROM t'
for command in .restore .boot; do
    batch 'DELETE FROM t;' "$command copy.db"
    rows '1 2' 'SELECT v FROM t'
done

printf '%s\n' 'SELECT * FROM missing;' 'INSERT INTO t VALUES (3);' 'BEGIN;' 'DELETE FROM t;' .quit >bad.sql
exits 1 quorlite <bad.sql
rows '1 2' 'SELECT v FROM t'
exits 1 quorlite --keep-going <bad.sql
rows '1 2 3' 'SELECT v FROM t'
