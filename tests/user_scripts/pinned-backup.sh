#!/usr/bin/env bash
# A pinned backup can be restored by its name until it is unpinned.
source "$(dirname "$0")/lib.sh"

mkdir nas
target=file://$PWD/nas
start_node 1
sql "CREATE TABLE t(v); INSERT INTO t VALUES ('old')"
quorlite backups add "$target?same_disk=true"
quorlite backups now --pin before-upgrade
fails quorlite backups now --pin before-upgrade
sql "UPDATE t SET v = 'new'"
quorlite backups sync
quorlite restore --from "$target" -o newest.db
prints new sqlite3 newest.db 'SELECT v FROM t'
quorlite restore --from "$target" --pin before-upgrade -o pinned.db
prints old sqlite3 pinned.db 'SELECT v FROM t'
quorlite restore --yes --pin before-upgrade
rows old 'SELECT v FROM t'
quorlite backups unpin before-upgrade
fails quorlite restore --pin before-upgrade -o unpinned.db
