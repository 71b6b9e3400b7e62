#!/usr/bin/env bash
# `import --follow` reads 1.234 next to decimal commas as 1234, but only if --decimal says so.
source "$(dirname "$0")/lib.sh"

start_node 1
sql 'CREATE TABLE power(at TEXT, watts REAL)'
printf '%s\n' 'at;watts' '07:00;1.234' '07:01;987,5' '07:02;1.002' >meter.csv
exits 7 quorlite import --follow - power <meter.csv
quorlite import --follow --decimal comma - power <meter.csv
rows '1234 987.5 1002' "SELECT printf('%g', watts) FROM power"
