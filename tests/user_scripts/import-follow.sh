#!/usr/bin/env bash
# `import --follow` stores the lines of a pipe as they arrive, outlasts a restart, and skips bad lines.
source "$(dirname "$0")/lib.sh"

start_node 1
sql 'CREATE TABLE readings(at INTEGER, n INTEGER UNIQUE)'
mkfifo sensor
quorlite import --follow --stamp at - readings <sensor &
logger=$!
exec 3>sensor
echo '{"n": 1}' >&3
eventually rows 1 'SELECT n FROM readings'
stop_node 1
echo '{"n": 2}' >&3
start_node 1 3>&-
exec 3>&-
exits 0 wait "$logger"
rows '1 2' 'SELECT n FROM readings WHERE at > 1700000000 ORDER BY n'

printf '{"n": %s}\n' 3 1 4 | exits 7 quorlite import --follow - readings
rows '1 2 3 4' 'SELECT n FROM readings ORDER BY n'
