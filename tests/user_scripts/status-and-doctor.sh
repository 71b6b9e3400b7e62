#!/usr/bin/env bash
# `status`, `nodes`, `leader` and `doctor` describe a node. A cluster without backups has a problem.
source "$(dirname "$0")/lib.sh"

start_node 1
prints Leader quorlite status store.raft.state
json '.store.raft.state == "Leader" and .store.node_id == "1"' quorlite status -f json
json "map([.id, .leader, .voter, .reachable, .api_addr]) == [[\"1\", true, true, true, \"$URL\"]]" \
    quorlite nodes -f json
prints "1 $URL" quorlite leader
exits 4 quorlite doctor --json >doctor.json
json '.ok == false and (.problems | length > 0 and all(.check and .tone and .state and .text and .fix))' \
    cat doctor.json
