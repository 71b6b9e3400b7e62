#!/usr/bin/env bash
# The exit status of `restore --dry-run` says whether a dump is intact, although its tables exist.
source "$(dirname "$0")/lib.sh"

start_node 1
sql "CREATE TABLE t(v); INSERT INTO t VALUES ('one'), ('two')"
quorlite dump -o night.sql
quorlite restore --dry-run night.sql
quorlite -q restore --dry-run - <night.sql
head -n -1 night.sql >truncated.sql
exits 7 quorlite restore --dry-run truncated.sql
rows 'one two' 'SELECT v FROM t'
