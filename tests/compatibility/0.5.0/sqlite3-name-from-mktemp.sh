#!/usr/bin/env bash
# Without a placeholder, a file from mktemp serves for a calculation with temporary tables.
source "$(dirname "$0")/../lib.sh"

start_node 1
scratch=$(mktemp)
prints 3 quorlite sqlite3 "$scratch" 'CREATE TEMP TABLE n(v); INSERT INTO n VALUES (1), (2); SELECT sum(v) FROM n'
prints '' quorlite tables
