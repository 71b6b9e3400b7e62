#!/usr/bin/env bash
# Foreign keys are off by default. A pragma in `execute` sets the cluster, and one in `script` does not.
source "$(dirname "$0")/lib.sh"

start_node 1
sql 'CREATE TABLE parent(id INTEGER PRIMARY KEY); CREATE TABLE child(parent REFERENCES parent)'
sql 'INSERT INTO child VALUES (1)'
sql 'PRAGMA foreign_keys=ON'
exits 1 quorlite execute 'INSERT INTO child VALUES (2)'
printf '%s\n' 'PRAGMA foreign_keys=OFF;' 'INSERT INTO child VALUES (3);' | quorlite script -
exits 1 quorlite execute 'INSERT INTO child VALUES (4)'
echo 'The data is in Quorlite.' >app.db
export QUORLITE_PLACEHOLDER=$PWD/app.db
quorlite sqlite3 app.db 'INSERT INTO child VALUES (5)'
echo 'PRAGMA foreign_keys=OFF;' | quorlite execute
sql 'INSERT INTO child VALUES (6)'
rows '1 3 5 6' 'SELECT parent FROM child'
