#!/usr/bin/env bash
# `restore` refuses a backup in which a value was damaged, although its pages are still valid.
source "$(dirname "$0")/lib.sh"

start_node 1
sql "CREATE TABLE t(v); INSERT INTO t VALUES ('original')"
quorlite backup -o app.db
sql "INSERT INTO t VALUES ('newer')"
offset=$(grep -abo original app.db | cut -d: -f1)
printf X | dd of=app.db bs=1 seek="$offset" conv=notrunc status=none
exits 7 quorlite restore app.db
rows 'original newer' 'SELECT v FROM t'
