#!/usr/bin/env bash
# `restore --replace` replaces the whole database with a dump, and `undo` reverses that.
source "$(dirname "$0")/lib.sh"

start_node 1
sql "CREATE TABLE t(v); INSERT INTO t VALUES ('old')"
quorlite dump -o night.sql
sql "UPDATE t SET v = 'new'; CREATE TABLE later(v)"
exits 1 quorlite restore --yes night.sql
quorlite restore --yes --replace night.sql
prints t quorlite tables
rows old 'SELECT v FROM t'
quorlite undo --yes
rows new 'SELECT v FROM t'
rows 0 'SELECT count(*) FROM later'
