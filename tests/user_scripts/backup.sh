#!/usr/bin/env bash
# `backup` writes a verified SQLite file with a sidecar, in each format.
source "$(dirname "$0")/lib.sh"

start_node 1
sql 'CREATE TABLE t(v); INSERT INTO t VALUES (1), (2)'
json '.verified and .path == "app.db" and .raft_index > 0' quorlite backup -o app.db --json
json ".sha256 == \"$(sha256sum <app.db | cut -d' ' -f1)\" and .bytes == $(wc -c <app.db)" cat app.db.json
exits 0 quorlite backup -o app.db --if-changed
exits 10 quorlite backup -o app.db --if-changed --exit-unchanged
sql 'INSERT INTO t VALUES (3)'
exits 0 quorlite backup -o app.db --if-changed --exit-unchanged --delta
rows 6 --in app.db 'SELECT sum(v) FROM t'

quorlite backup -o plain.db --fmt delete
prints $'delete\n6' sqlite3 plain.db 'PRAGMA journal_mode' 'SELECT sum(v) FROM t'
quorlite backup --vacuum -o - >piped.db
prints 6 sqlite3 piped.db 'SELECT sum(v) FROM t'
quorlite backup -o packed.db.gz --compress
gzip -t packed.db.gz
rows 6 --in packed.db.gz 'SELECT sum(v) FROM t'
