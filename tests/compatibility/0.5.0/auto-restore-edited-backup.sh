#!/usr/bin/env bash
# `-auto-restore` loads a file of `quorlite backup` that was edited after its sidecar was written.
source "$(dirname "$0")/../lib.sh"

start_node 1
sql 'CREATE TABLE t(v); INSERT INTO t VALUES (1), (2)'
mkdir seed
quorlite backup -o seed/app.db
sqlite3 seed/app.db 'DELETE FROM t WHERE v = 2'
cat >restore.json <<END
{"type": "file", "sub": {"dir": "$PWD/seed", "name": "app.db"}}
END
start_node 2 -auto-restore restore.json
on 2 rows 1 'SELECT v FROM t'
