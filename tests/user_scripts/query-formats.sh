#!/usr/bin/env bash
# `query` prints rows in each format, with the values that are stored.
source "$(dirname "$0")/lib.sh"

start_node 1
sql "CREATE TABLE t(id INTEGER, name TEXT); INSERT INTO t VALUES (1, 'O, Ann'), (2, NULL), (3, '')"
all='SELECT * FROM t ORDER BY id'
prints $'id,name\n1,"O, Ann"\n2,\n3,""' quorlite query -f csv "$all"
prints $'id\tname\n1\tO, Ann\n2\t\\N\n3\t' quorlite query -f tsv "$all"
prints $'1|O, Ann\n2|-\n3|' quorlite query -f list --null - "$all"
prints $'id\n1' quorlite query -f list --headers 'SELECT min(id) AS id FROM t'
prints 3 quorlite query -f csv --no-headers 'SELECT count(*) FROM t'
json '. == [{id: 1, name: "O, Ann"}, {id: 2, name: null}, {id: 3, name: ""}]' quorlite query -f json "$all"
echo 'SELECT id FROM t WHERE id < 3' | prints $'{"id":1}\n{"id":2}' quorlite query -f jsonl

sql 'CREATE TABLE copy(id INTEGER, name TEXT)'
quorlite query -f insert --table copy "$all" | quorlite script -
rows "1|'O, Ann' 2|NULL 3|''" 'SELECT id, quote(name) FROM copy'

sql "CREATE TABLE v(b BOOLEAN, d DATE, r REAL, x BLOB); INSERT INTO v VALUES (1, '2026-05-01', 2, x'00ff')"
prints '{"b":1,"d":"2026-05-01","r":2.0,"x":{"$blob":"AP8="}}' quorlite query -f jsonl 'SELECT * FROM v'
prints $'b,d,r,x\n1,2026-05-01,2.0,\\x00ff' quorlite query -f csv 'SELECT * FROM v'
for level in none weak linearizable strong; do
    rows 3 --level "$level" 'SELECT count(*) FROM t'
done
