#!/usr/bin/env bash
# A statement may have more parameters than SQLite's default limit of 32,766.
source "$(dirname "$0")/lib.sh"

start_node 1
jq -cn '[["SELECT 39999 IN (" + ([range(40000) | "?"] | join(",")) + ")"] + [range(40000)]]' >query.json
json '.results[0].values == [[1]]' \
    curl -fsS "$URL/db/query" -H 'Content-Type: application/json' --data-binary @query.json
