#!/usr/bin/env bash
# `import --follow` reads 1.234 as 1234 if the input has semicolons and decimal commas.
source "$(dirname "$0")/lib.sh"

start_node 1
sql 'CREATE TABLE power(at TEXT, watts REAL)'
printf '%s\n' 'at;watts' '07:00;1.234' '07:01;987,5' '07:02;1.002' >meter.csv
quorlite import --follow - power <meter.csv
rows '1234 987.5 1002' "SELECT printf('%g', watts) FROM power"
