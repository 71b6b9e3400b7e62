#!/usr/bin/env bash
# `script` loads a dump of sqlite3 that contains a virtual table.
source "$(dirname "$0")/lib.sh"

start_node 1
sqlite3 old.db "CREATE VIRTUAL TABLE notes USING fts5(body); INSERT INTO notes VALUES ('red fox'), ('blue jay')"
sqlite3 old.db .dump | quorlite script -
rows 'red fox' "SELECT body FROM notes WHERE notes MATCH 'fox'"
