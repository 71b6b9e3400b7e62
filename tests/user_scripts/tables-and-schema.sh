#!/usr/bin/env bash
# `tables` lists the names, and the output of `schema` recreates the objects.
source "$(dirname "$0")/lib.sh"

start_node 1
sql 'CREATE TABLE a(v); CREATE TABLE b(v); CREATE INDEX a_v ON a(v); CREATE VIEW both_tables AS SELECT * FROM a, b'
sql --once=key 'INSERT INTO a VALUES (1)'
quorlite schema | sqlite3 all.db
prints $'a\na_v\nb\nboth_tables' sqlite3 all.db 'SELECT name FROM sqlite_master ORDER BY name'
prints 'CREATE TABLE b(v);' quorlite schema b
sql 'DROP VIEW both_tables'
prints $'a\nb' quorlite tables
