#!/usr/bin/env bash
# Only the key from `keygen` opens an encrypted backup. An encrypted target also restores the users,
# and `backups resume` adds the lost cluster's targets.
source "$(dirname "$0")/lib.sh"

start_node 1
mkdir nas
target=file://$PWD/nas
recipient=$(quorlite keygen -o backup.key)
sql 'CREATE TABLE t(v); INSERT INTO t VALUES (1)'
quorlite backup -o app.db.age --recipient "$recipient"
fails quorlite query --in app.db.age 'SELECT v FROM t'
rows 1 --identity backup.key --in app.db.age 'SELECT v FROM t'

quorlite users perms '*' all
quorlite users add app --perms query >/dev/null
quorlite backups add "$target?same_disk=true" --recipient "$recipient"
sql 'INSERT INTO t VALUES (2)'
quorlite backups sync
stop_node 1
start_node 2
on 2 fails quorlite restore --from "$target"
on 2 quorlite restore --from "$target" --identity backup.key
on 2 rows '1 2' 'SELECT v FROM t'
on 2 json 'any(.users[]; .username == "app")' quorlite users --json

on 2 json '.targets == []' quorlite backups targets --json
cluster=$(quorlite backups --from "$target" --json | jq -er '.targets[0].histories[0].cluster')
on 2 quorlite backups resume "$cluster" --from "$target" --identity backup.key
on 2 json '.targets | length == 1' quorlite backups targets --json
