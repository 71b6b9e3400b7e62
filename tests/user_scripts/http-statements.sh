#!/usr/bin/env bash
# The routes for statements return rqlite's JSON, and the formats and statuses for shell scripts.
source "$(dirname "$0")/lib.sh"

start_node 1
post() { curl -fsS "$URL$1" -H 'Content-Type: application/json' -d "${@:2}"; }
get() { curl -fsS -G "$URL/db/query?$1" --data-urlencode "q=$2"; }
status() { curl -s -o /dev/null -w '%{http_code}' "$URL$1" "${@:2}"; }
json '.results[2] | .last_insert_id == 2 and .rows_affected == 1' post '/db/execute?transaction' '[
    "CREATE TABLE foo (id INTEGER PRIMARY KEY, name TEXT)",
    ["INSERT INTO foo(name) VALUES(?)", "ann"],
    ["INSERT INTO foo(name) VALUES(:name)", {"name": "bob"}]]'
json '.results[0] | .columns == ["id", "name"] and .types == ["integer", "text"]
    and .values == [[1, "ann"], [2, "bob"]]' get level=strong 'SELECT * FROM foo'
json '.results[0].rows == [{name: "bob"}]' post '/db/query?associative' '[["SELECT name FROM foo WHERE id = ?", 2]]'
prints $'id,name\n1,ann\n2,bob' get format=csv 'SELECT * FROM foo'
prints $'1\tann\n2\tbob' get format=lines 'SELECT * FROM foo'
json '.results[0].rows_affected == 1 and .results[1].values == [[1]]' \
    post /db/request '["DELETE FROM foo WHERE id = 2", "SELECT count(*) FROM foo"]'

json '.results[0].error == "no such table: missing"' post /db/execute '["DELETE FROM missing"]'
prints 400 status '/db/execute?fail' -d '["DELETE FROM missing"]'
post '/db/execute?transaction' '["DELETE FROM foo", "DELETE FROM missing"]'
for _ in 1 2; do
    json '.results[0].last_insert_id == 2' post /db/once/execute '["INSERT INTO foo DEFAULT VALUES"]' -H 'Idempotency-Key: a'
done
prints 422 status /db/once/execute -d '["DELETE FROM foo"]' -H 'Idempotency-Key: a'
post '/db/execute?queue&wait' '["INSERT INTO foo DEFAULT VALUES"]'
rows '1 2 3' 'SELECT id FROM foo'

curl -fsS --etag-save tag "$URL/db/query?watch&q=SELECT+id+FROM+foo"
prints 304 status '/db/query?watch=100ms&q=SELECT+id+FROM+foo' --etag-compare tag
sql 'DELETE FROM foo'
prints 200 status '/db/query?watch&q=SELECT+id+FROM+foo' --etag-compare tag
