#!/usr/bin/env bash
# A restore refuses diverged timelines until `backups claim` chooses the running cluster.
source "$(dirname "$0")/lib.sh"

mkdir nas
target=file://$PWD/nas
start_node 1
sql "CREATE TABLE t(v); INSERT INTO t VALUES ('old')"
quorlite backups add "$target?same_disk=true"
stop_node 1
start_node 2
on 2 sql "CREATE TABLE t(v); INSERT INTO t VALUES ('new')"
on 2 quorlite backups add "$target?same_disk=true" --force
eventually json .has_rivals quorlite backups --from "$target" --json
on 2 exits 2 quorlite restore --from "$target" -o refused.db
on 2 quorlite backups claim --yes
on 2 quorlite backups sync
on 2 quorlite restore --from "$target" -o restored.db
prints new sqlite3 restored.db 'SELECT v FROM t'
