#!/usr/bin/env bash
# `ps` lists an open transaction, and `kill` rolls it back.
source "$(dirname "$0")/lib.sh"

start_node 1
sql 'CREATE TABLE t(v)'
jq -n '{requests: ["BEGIN", "INSERT INTO t VALUES (1)"] | map({type: "execute", stmt: {sql: .}})}' |
    curl -fsS "$URL/v2/pipeline" -d @- >opened.json
id=$(quorlite ps --json | jq -er 'select(.kind == "transaction").id')
quorlite kill "$id"
jq '{baton, requests: [{type: "execute", stmt: {sql: "COMMIT"}}]}' opened.json |
    json '.results[0].type != "ok"' curl -sS "$URL/v2/pipeline" -d @-
sql 'INSERT INTO t VALUES (2)'
rows 2 'SELECT v FROM t'
exits 1 quorlite kill "$id"
