#!/usr/bin/env bash
# The shell's `.restore` and `.boot` load a backup that was edited.
source "$(dirname "$0")/../lib.sh"

start_node 1
sql 'CREATE TABLE t(v); INSERT INTO t VALUES (1)'
for command in .restore .boot; do
    quorlite backup -o "copy$command.db"
    sqlite3 "copy$command.db" 'UPDATE t SET v = v + 1'
    echo "$command copy$command.db" | quorlite --batch
done
rows 3 'SELECT v FROM t'
