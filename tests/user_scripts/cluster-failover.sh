#!/usr/bin/env bash
# Three nodes form a cluster, transfer the leadership, and keep all writes when the leader is lost.
source "$(dirname "$0")/lib.sh"

peers=$(raft_address 1),$(raft_address 2),$(raft_address 3)
for node in 1 2 3; do
    launch_node "$node" -bootstrap-expect 3 -join "$peers"
done
eventually json 'map(select(.voter and .reachable)) | length == 3' quorlite nodes -f json
eventually on 2 sql --once=create 'CREATE TABLE t(v); INSERT INTO t VALUES (1)'
eventually on 3 rows 1 --level none 'SELECT v FROM t'
leads() { on "$1" quorlite ready --leader || { quorlite stepdown --wait "$1" && on "$1" quorlite ready --leader; }; }
eventually leads 2
eventually leads 3
crash_node 3
eventually sql --once=after 'INSERT INTO t VALUES (2)'
eventually on 2 rows '1 2' --level linearizable 'SELECT v FROM t'
start_node 3 -bootstrap-expect 3 -join "$peers"
eventually on 3 rows '1 2' --level none 'SELECT v FROM t'
