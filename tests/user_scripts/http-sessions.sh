#!/usr/bin/env bash
# In libSQL's protocol, a transaction spans requests, and a pragma ends with its session.
source "$(dirname "$0")/lib.sh"

start_node 1
sql 'CREATE TABLE parent(id INTEGER PRIMARY KEY); CREATE TABLE child(parent REFERENCES parent ON DELETE CASCADE)'
# pipeline BATON REQUEST...: each request is SQL or the word "close". Prints the next baton.
pipeline() {
    jq -n '{baton: ($ARGS.positional[0] | fromjson), requests: $ARGS.positional[1:] |
        map(if . == "close" then {type: .} else {type: "execute", stmt: {sql: .}} end)}' --args "$@" |
        curl -fsS "$URL/v2/pipeline" -d @- |
        jq 'if all(.results[]; .type == "ok") then .baton else error(tojson) end'
}
baton=$(pipeline null BEGIN 'INSERT INTO parent VALUES (1), (2)' 'INSERT INTO child VALUES (1), (2)')
rows 0 'SELECT count(*) FROM parent'
pipeline "$baton" COMMIT close
pipeline null 'PRAGMA foreign_keys=OFF' 'INSERT INTO child VALUES (3)' close
pipeline null 'DELETE FROM parent WHERE id = 1' close
rows '2 3' 'SELECT parent FROM child'
