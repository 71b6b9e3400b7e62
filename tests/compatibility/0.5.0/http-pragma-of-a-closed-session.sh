#!/usr/bin/env bash
# In libSQL's protocol, a DELETE in a new session cascades, even if an earlier one turned the keys off.
source "$(dirname "$0")/../lib.sh"

start_node 1
sql 'CREATE TABLE parent(id INTEGER PRIMARY KEY); CREATE TABLE child(parent REFERENCES parent ON DELETE CASCADE);
    INSERT INTO parent VALUES (1), (2); INSERT INTO child VALUES (1), (2)'
session() {
    jq -n --arg sql "$1" '{requests: [{type: "execute", stmt: {sql: $sql}}, {type: "close"}]}' |
        json 'all(.results[]; .type == "ok")' curl -fsS "$URL/v2/pipeline" -d @-
}
# A migration, whose pragma is unnecessary.
session 'PRAGMA foreign_keys=OFF'
session 'ALTER TABLE parent ADD COLUMN name TEXT'
# The application, which relies on the cascade.
session 'DELETE FROM parent'
rows 0 'SELECT count(*) FROM child'
