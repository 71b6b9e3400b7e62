#!/usr/bin/env bash
# `import --follow` skips bad lines and stores the good ones, even if many bad lines come first.
source "$(dirname "$0")/lib.sh"

start_node 1
sql 'CREATE TABLE readings(n INTEGER, value REAL NOT NULL)'
sensor() {
    printf '{"n": %s, "value": null}\n' {1..120}
    # The sensor warms up until its lines are reported. The expected result does not depend on this pause.
    for _ in {1..30}; do
        sleep 0.5
        (($(wc -l <errors) < 120)) || break
    done
    sleep 1
    echo '{"n": 121, "value": 18.5}'
}
touch errors
sensor | exits 7 quorlite import --follow - readings 2>errors
rows '121|18.5' 'SELECT * FROM readings'
