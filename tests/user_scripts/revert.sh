#!/usr/bin/env bash
# `revert` reverts one entry or a range and keeps later writes. A conflict changes nothing.
source "$(dirname "$0")/lib.sh"

start_node 1
sql 'CREATE TABLE stock(id INTEGER PRIMARY KEY, n); INSERT INTO stock VALUES (1, 10), (2, 20)'
sql 'UPDATE stock SET n = 100'
sql 'UPDATE stock SET n = n - 1 WHERE id = 1'
entry=$(entry_of 'n = 100')
json ".entry == $entry and .reverted == false and .conflicts == []" quorlite revert "$entry" --dry-run --json
rows '99 100' 'SELECT n FROM stock'
json .reverted quorlite revert "$entry" --json
rows '9 20' 'SELECT n FROM stock'

sql 'UPDATE stock SET n = 200'
sql 'UPDATE stock SET n = 50 WHERE id = 2'
entry=$(entry_of 'n = 200')
exits 1 quorlite revert "$entry" --yes
rows '200 50' 'SELECT n FROM stock'
quorlite revert "$entry" --keep-later
rows '9 50' 'SELECT n FROM stock'

sql 'UPDATE stock SET n = n + 400'
first=$(entry_of 'n + 400')
sql 'UPDATE stock SET n = n + 400'
quorlite revert "$first..$(entry_of 'n + 400')"
rows '9 50' 'SELECT n FROM stock'

export QUORLITE_CALLER=drop
sql 'DROP TABLE stock'
quorlite revert last
rows '9 50' 'SELECT n FROM stock'
