#!/usr/bin/env bash
# `import --follow` detects decimal commas between tabs or bars, and then reads 1,234 as 1.234.
source "$(dirname "$0")/../lib.sh"

start_node 1
sql 'CREATE TABLE power(at TEXT, kilowatts REAL)'
for separator in $'\t' '|'; do
    printf "%s$separator%s\n" at kilowatts 07:00 1,234 07:01 0,5 07:02 2,125 >meter.txt
    quorlite import --follow - power <meter.txt
    rows '1.234 0.5 2.125' 'SELECT kilowatts FROM power'
    sql 'DELETE FROM power'
done
