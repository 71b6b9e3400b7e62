#!/usr/bin/env bash
# `--at` accepts a Unix time, a local time and a time with an offset.
source "$(dirname "$0")/lib.sh"

start_node 1
is_after() { (($(date +%s) > $1)); }
sql 'CREATE TABLE t(v); INSERT INTO t VALUES (1)'
time=$(($(date +%s) + 1))
eventually is_after "$time"
sql 'INSERT INTO t VALUES (2)'
rows 1 --at "$time" 'SELECT v FROM t'
rows 1 --at "$(date -d "@$time" '+%F %T')" 'SELECT v FROM t'
rows 1 --at "$(date -d "@$time" +%FT%TZ)" 'SELECT v FROM t'
quorlite restore --at "@$time"
rows 1 'SELECT v FROM t'
