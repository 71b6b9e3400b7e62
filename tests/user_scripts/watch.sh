#!/usr/bin/env bash
# `watch` waits for a condition or a change, and gives each result to a command.
source "$(dirname "$0")/lib.sh"

start_node 1
sql 'CREATE TABLE jobs(id)'
exits 10 quorlite watch --until 'SELECT count(*) > 0 FROM jobs' --timeout 1s
quorlite watch --until 'SELECT count(*) > 0 FROM jobs' &
waiter=$!
quorlite watch -f list 'SELECT count(*) FROM jobs' --exec 'cat >>seen' &
eventually prints 0 cat seen
sql 'INSERT INTO jobs VALUES (1)'
exits 0 wait "$waiter"
eventually prints $'0\n1' cat seen
exits 1 quorlite watch 'SELECT 1' --exec false
exits 1 quorlite watch 'SELECT * FROM missing'
