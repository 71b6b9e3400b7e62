#!/usr/bin/env bash
# `revert last` reverts all statements of the caller's last command, and keeps other writes.
source "$(dirname "$0")/lib.sh"

start_node 1
sql 'CREATE TABLE t(id INTEGER PRIMARY KEY, n); INSERT INTO t VALUES (1, 10), (2, 20)'
printf '%s\n' 'UPDATE t SET n = 11 WHERE id = 1;' 'DELETE FROM t WHERE id = 2;' >migration.sql
QUORLITE_CALLER=deploy quorlite script migration.sql
QUORLITE_CALLER=other sql 'INSERT INTO t VALUES (3, 30)'
QUORLITE_CALLER=deploy quorlite revert last --yes
rows '1|10 2|20 3|30' 'SELECT * FROM t'
