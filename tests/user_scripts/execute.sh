#!/usr/bin/env bash
# `execute` binds parameters, and runs statements in a transaction, exactly once or through the queue.
source "$(dirname "$0")/lib.sh"

start_node 1
sql 'CREATE TABLE t(id INTEGER PRIMARY KEY, v)'
json '.rows_affected == 1 and .last_insert_id == 1' quorlite execute -f json 'INSERT INTO t(v) VALUES (?)' 3
exits 1 quorlite execute 'INSERT INTO t(v) VALUES (?)' 01234
quorlite execute 'INSERT INTO t(v) VALUES (CAST(? AS TEXT)), (?)' 01234 -1.5
quorlite execute --text-params 'INSERT INTO t(v) VALUES (?)' 3
quorlite execute --json-params 'INSERT INTO t(v) VALUES (?), (?)' null '[0, 255]'
quorlite execute --named 'INSERT INTO t(v) VALUES (:v)' v=ann
rows "3 '01234' -1.5 '3' NULL X'00FF' 'ann'" 'SELECT quote(v) FROM t ORDER BY id'

sql 'DELETE FROM t'
exits 1 quorlite execute --transaction 'INSERT INTO t VALUES (1, 1); INSERT INTO t VALUES (1, 2)'
rows 0 'SELECT count(*) FROM t'
first=$(quorlite execute -f json --once=job-1 'INSERT INTO t(v) VALUES (5)')
prints "$first" quorlite execute -f json --once=job-1 'INSERT INTO t(v) VALUES (5)'
quorlite execute --queue --wait 'INSERT INTO t(v) VALUES (6)'
echo 'INSERT INTO t(v) VALUES (7);' | quorlite execute
rows '5 6 7' 'SELECT v FROM t ORDER BY id'
