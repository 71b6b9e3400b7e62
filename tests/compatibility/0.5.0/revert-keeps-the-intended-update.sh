#!/usr/bin/env bash
# After a forgotten WHERE, `revert` keeps the corrected statement, which also sets another column.
source "$(dirname "$0")/../lib.sh"

start_node 1
sql 'CREATE TABLE users(id INTEGER PRIMARY KEY, active, note); INSERT INTO users VALUES (6, 1, NULL), (7, 1, NULL)'
sql 'UPDATE users SET active = 0'
entry=$(entry_of 'active = 0')
sql "UPDATE users SET active = 0, note = 'left' WHERE id = 7"
quorlite revert "$entry"
rows '6|1| 7|0|left' 'SELECT * FROM users'
