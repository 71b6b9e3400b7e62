#!/usr/bin/env bash
# `quorlite sqlite3` accepts the options and dot commands of sqlite3, also through a link.
source "$(dirname "$0")/lib.sh"

start_node 1
echo 'The data is in Quorlite.' >app.db
export QUORLITE_PLACEHOLDER=$PWD/app.db
lite() { quorlite sqlite3 "$@"; }
lite app.db "CREATE TABLE t(id INTEGER PRIMARY KEY, name TEXT); INSERT INTO t VALUES (1, 'ann')"
rows '1|ann' 'SELECT * FROM t'
prints '1|ann' lite app.db 'SELECT * FROM t'
prints $'id,name\n1,ann' lite -csv -header app.db 'SELECT * FROM t'
prints '[{"id":1,"name":"ann"}]' lite -json app.db 'SELECT * FROM t'
prints '1;-' lite -separator ';' -nullvalue - app.db 'SELECT 1, NULL'
prints "INSERT INTO x VALUES(1,'ann');" lite app.db '.mode insert x' 'SELECT * FROM t'
prints 'CREATE TABLE t(id INTEGER PRIMARY KEY, name TEXT);' lite app.db .schema
prints t lite app.db .tables
prints 2 lite app.db "INSERT INTO t(name) VALUES ('bob')" 'SELECT last_insert_rowid()'
printf 'id,name\n3,cy\n' >more.csv
lite app.db '.import --csv --skip 1 more.csv t'
lite app.db '.output names.txt' 'SELECT name FROM t'
prints $'ann\nbob\ncy' cat names.txt
lite app.db .dump | sqlite3 copy.db
prints 3 sqlite3 copy.db 'SELECT count(*) FROM t'

exits 1 lite app.db 'SELECT * FROM missing'
exits 42 lite app.db '.exit 42'
printf '%s\n' 'SELECT * FROM missing;' 'DELETE FROM t WHERE id = 3;' | exits 1 lite app.db
printf '%s\n' 'SELECT * FROM missing;' 'DELETE FROM t;' | exits 1 lite -bail app.db
lite app.db 'BEGIN; DELETE FROM t'
mkdir bin
ln -s "$(command -v quorlite)" bin/sqlite3
prints $'ann\nbob' bin/sqlite3 app.db 'SELECT name FROM t'
prints 'The data is in Quorlite.' cat app.db
