#!/usr/bin/env bash
# Foreign keys are off by default. The setting `fk` applies to all clients, and a pragma to one command.
source "$(dirname "$0")/lib.sh"

start_node 1
sql 'CREATE TABLE parent(id INTEGER PRIMARY KEY); CREATE TABLE child(parent REFERENCES parent)'
exits 1 quorlite execute 'PRAGMA foreign_keys=ON'
exits 1 quorlite execute 'PRAGMA foreign_keys=ON; INSERT INTO child VALUES (0)'
sql 'INSERT INTO child VALUES (1)'

quorlite settings set fk true
exits 1 quorlite execute 'INSERT INTO child VALUES (2)'
printf '%s\n' 'PRAGMA foreign_keys=OFF;' 'INSERT INTO child VALUES (3);' | quorlite script -
exits 1 quorlite execute 'INSERT INTO child VALUES (4)'
echo 'The data is in Quorlite.' >app.db
export QUORLITE_PLACEHOLDER=$PWD/app.db
fails quorlite sqlite3 app.db 'INSERT INTO child VALUES (5)'
quorlite sqlite3 -cmd 'PRAGMA foreign_keys=OFF' app.db 'INSERT INTO child VALUES (6)'

quorlite settings set fk false
sql 'INSERT INTO child VALUES (7)'
curl -fsS "$URL/db/execute" -H 'Content-Type: application/json' -d '["PRAGMA foreign_keys = 1"]'
exits 1 quorlite execute 'INSERT INTO child VALUES (8)'
rows '1 3 6 7' 'SELECT parent FROM child'
