#!/usr/bin/env bash
# A replica joins after a snapshot, and is checked, repaired, promoted, demoted and removed.
source "$(dirname "$0")/lib.sh"

start_node 1
sql 'CREATE TABLE t(v); INSERT INTO t VALUES (1)'
quorlite snapshot
join_node 2 -raft-non-voter
eventually on 2 rows 1 --level none 'SELECT v FROM t'
quorlite scrub
on 2 quorlite repair
eventually on 2 rows 1 --level none 'SELECT v FROM t'
voters_are() { eventually json "map(.id) | sort == $1" quorlite nodes -f json; }
voters_are '["1"]'
eventually quorlite promote 2
voters_are '["1", "2"]'
eventually quorlite demote 2
voters_are '["1"]'
eventually quorlite remove 2
json 'map(.id) == ["1"]' quorlite nodes --all -f json
