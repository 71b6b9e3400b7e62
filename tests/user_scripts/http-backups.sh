#!/usr/bin/env bash
# Backups, loads and past states work with curl alone.
source "$(dirname "$0")/lib.sh"

start_node 1
sql 'CREATE TABLE t(v); INSERT INTO t VALUES (1)'
curl -fsS -o app.db --etag-save tag "$URL/db/backup"
prints 304 curl -s -o /dev/null -w '%{http_code}' --etag-compare tag "$URL/db/backup"
curl -fsS -o app.sql "$URL/db/backup?fmt=sql"
sql 'UPDATE t SET v = 2'
prints 1 curl -fsS "$URL/db/query?format=lines&before=$(entry_of update)&q=SELECT+v+FROM+t"
curl -fsS -X POST -T app.db "$URL/db/load"
rows 1 'SELECT v FROM t'
curl -fsS -X POST "$URL/db/undo"
rows 2 'SELECT v FROM t'
curl -fsS -X POST -T app.db "$URL/boot"
rows 1 'SELECT v FROM t'
sql 'DROP TABLE t'
curl -fsS "$URL/db/load" -H 'Content-Type: text/plain' --data-binary @app.sql
rows 1 'SELECT v FROM t'
