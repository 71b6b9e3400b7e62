#!/usr/bin/env bash
# `backup --keep` retains the newest files of a pattern, and removes no file that it did not write.
source "$(dirname "$0")/lib.sh"

start_node 1
sql 'CREATE TABLE t(v)'
echo notes >app-20200101000000.db
is_after() { (($(date +%s) > $1)); }
for round in 1 2 3; do
    sql 'INSERT INTO t VALUES (?)' "$round"
    files[round]=$(quorlite backup -o 'app-%Y%m%d%H%M%S.db' --keep 2 --json | jq -r .path)
    eventually is_after "$(date +%s)"
done
prints "app-20200101000000.db ${files[2]} ${files[3]}" echo app-*.db
rows '1 2 3' --in "${files[3]}" 'SELECT v FROM t'
