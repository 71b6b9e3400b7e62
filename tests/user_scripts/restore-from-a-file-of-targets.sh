#!/usr/bin/env bash
# `restore --from FILE` without a point in time restores the end of the log.
source "$(dirname "$0")/lib.sh"

mkdir nas
cat >target.json <<END
{"type": "file", "sub": {"dir": "$PWD/nas", "name": "app.db.gz"}, "interval": "24h", "timestamp": true, "log": "10s"}
END
start_node 1 -auto-backup target.json
sql 'CREATE TABLE t(v); INSERT INTO t VALUES (1)'
quorlite backups now
sql 'INSERT INTO t VALUES (2)'
quorlite backups sync
stop_node 1
start_node 2
on 2 quorlite restore --from target.json
on 2 rows '1 2' 'SELECT v FROM t'
