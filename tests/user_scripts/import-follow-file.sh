#!/usr/bin/env bash
# `import --follow FILE` stores each line once, through a kill and a rotation.
source "$(dirname "$0")/lib.sh"

start_node 1
sql 'CREATE TABLE meter(n INTEGER)'
echo '{"n": 1}' >meter.log
quorlite import --follow meter.log meter &
logger=$!
eventually rows 1 'SELECT n FROM meter'
echo '{"n": 2}' >>meter.log
eventually rows '1 2' 'SELECT n FROM meter'
kill -KILL "$logger"
wait "$logger" || true

echo '{"n": 3}' >>meter.log
mv meter.log meter.log.1
echo '{"n": 4}' >meter.log
quorlite import --follow meter.log meter &
eventually rows '1 2 3 4' 'SELECT n FROM meter'
