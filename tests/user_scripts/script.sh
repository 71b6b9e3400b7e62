#!/usr/bin/env bash
# `script` runs a file in one session, and stops at the first error unless it has `--keep-going`.
source "$(dirname "$0")/lib.sh"

start_node 1
cat >setup.sql <<'END'
PRAGMA journal_mode=WAL;
CREATE TABLE t(v UNIQUE);
CREATE TEMP TABLE staged(v);
INSERT INTO staged VALUES (1);
BEGIN;
INSERT INTO t SELECT v FROM staged;
COMMIT;
BEGIN;
INSERT INTO t VALUES (99);
ROLLBACK;
END
quorlite script setup.sql
rows 1 'SELECT v FROM t'

insert() { printf 'INSERT INTO t VALUES (%s);\n' "$@"; }
insert 2 1 3 | exits 1 quorlite script -
insert 4 1 5 | exits 1 quorlite script --transaction -
insert 6 1 7 | exits 1 quorlite script --keep-going -
rows '1 2 6 7' 'SELECT v FROM t ORDER BY v'
echo 'SELECT max(v) AS v FROM t;' | prints $'v\n7' quorlite script -f csv -
printf '%s\n' '.mode list' '.headers on' 'SELECT 1 AS a, 2 AS b;' '.print end' |
    prints $'a|b\n1|2\nend' quorlite script -
