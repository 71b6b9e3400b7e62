#!/usr/bin/env bash
# `backups` manages a target, `verify` checks it, and a new cluster restores it to the last write.
source "$(dirname "$0")/lib.sh"

start_node 1
mkdir nas
target=file://$PWD/nas
sql 'CREATE TABLE t(v); INSERT INTO t VALUES (1)'
quorlite backups add "$target?same_disk=true" --keep 30d --label nas
json '.targets | map(.label) == ["nas"]' quorlite backups targets --json
quorlite backups now
sql 'INSERT INTO t VALUES (2)'
json '.targets | map([.label, .error]) == [["nas", null]]' quorlite backups sync --json
json '.has_rivals == false and any(.targets[0].histories[0].copies[]; .health == "verified")' quorlite backups --json
quorlite backups | grep -w timeline >/dev/null
quorlite backups remove nas
json '.targets == []' quorlite backups targets --json
stop_node 1

quorlite verify --from "$target"
rows '1 2' --from "$target" --at latest 'SELECT v FROM t'
start_node 2
on 2 quorlite restore --from "$target"
on 2 rows '1 2' 'SELECT v FROM t'
start_node 3 -auto-restore "$target"
on 3 rows '1 2' 'SELECT v FROM t'
