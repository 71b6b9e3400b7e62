#!/usr/bin/env bash
# A killed node keeps its writes. `log` and `rescue` read its directory, and `forget` resets it.
source "$(dirname "$0")/lib.sh"

start_node 1
sql 'CREATE TABLE t(v); INSERT INTO t VALUES (1)'
crash_node 1
quorlited log data1 --json >log.jsonl
json 'any(.kind == "entry" and .index > 0 and .term > 0)' jq -s . log.jsonl
quorlited rescue data1 rescued.db
prints 1 sqlite3 rescued.db 'SELECT v FROM t'
start_node 1
rows 1 'SELECT v FROM t'
exits 1 quorlited -node-id 1 -http-addr "$(http_address 2)" -raft-addr "$(raft_address 2)" data1
exits 0 stop_node 1
quorlited forget data1
start_node 1
prints '' quorlite tables
