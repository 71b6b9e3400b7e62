#!/usr/bin/env bash
# One of two voters takes over, and the other rejoins and receives the later writes.
source "$(dirname "$0")/lib.sh"

start_node 1
sql 'CREATE TABLE t(v); INSERT INTO t VALUES (1)'
join_node 2
eventually json 'map(select(.voter)) | length == 2' quorlite nodes -f json
eventually on 2 rows 1 --level none 'SELECT v FROM t'
crash_node 1
eventually on 2 exits 4 quorlite ready
on 2 quorlite takeover --yes
on 2 sql 'INSERT INTO t VALUES (2)'
launch_node 1
eventually quorlite rejoin
eventually rows '1 2' --level none 'SELECT v FROM t'
rows 1 --in data1/before-rejoin-1.sqlite 'SELECT v FROM t'
