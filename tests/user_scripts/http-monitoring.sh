#!/usr/bin/env bash
# The routes for monitoring return the documented statuses and keys.
source "$(dirname "$0")/lib.sh"

start_node 1
get() { curl -fsS "$URL$1"; }
get /readyz
get '/readyz?leader&sync'
get /health
json '.store.raft.state == "Leader"' get /status
json '.state == "Leader"' get '/status?key=store.raft'
json '."1" | .leader and .voter and .reachable' get /nodes
json '.nodes | map(.id) == ["1"]' get '/nodes?ver=2'
json '.ok == false and (.problems | length > 0)' get /doctor
json '.members."1".leads' get /overview
json 'type == "object"' get /debug/vars
get /metrics | grep '^quorlite_' >/dev/null
prints 503 curl -s -o /dev/null -w '%{http_code}' "$URL/readyz?backup_max_age=26h"
