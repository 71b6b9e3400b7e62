#!/usr/bin/env bash
# `restore --dry-run` has the exit status of the restore. With `--offline`, it checks only the dump.
source "$(dirname "$0")/lib.sh"

start_node 1
sql "CREATE TABLE t(v); INSERT INTO t VALUES ('one'), ('two')"
quorlite dump -o night.sql
exits 1 quorlite restore --dry-run night.sql
quorlite restore --dry-run --replace night.sql
quorlite -q restore --dry-run --offline - <night.sql
head -n -1 night.sql >truncated.sql
exits 7 quorlite restore --dry-run --offline truncated.sql
rows 'one two' 'SELECT v FROM t'
