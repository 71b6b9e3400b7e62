#!/usr/bin/env bash
# A dump that is piped into `execute` leaves foreign keys as they were.
source "$(dirname "$0")/lib.sh"

start_node 1 -fk
sqlite3 old.db 'CREATE TABLE child(parent REFERENCES parent); CREATE TABLE parent(id INTEGER PRIMARY KEY);
    INSERT INTO parent VALUES (1); INSERT INTO child VALUES (1)'
sqlite3 old.db .dump | quorlite execute
rows 1 'PRAGMA foreign_keys'
exits 1 quorlite execute 'INSERT INTO child VALUES (2)'

quorlite dump >own.sql
sql 'DROP TABLE child; DROP TABLE parent'
quorlite execute <own.sql
rows 1 'PRAGMA foreign_keys'
rows 1 'SELECT parent FROM child'
