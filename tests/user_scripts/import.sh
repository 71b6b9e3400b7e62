#!/usr/bin/env bash
# `import` reads CSV and JSON, and stores all rows or none.
source "$(dirname "$0")/lib.sh"

start_node 1
sql "CREATE TABLE t(name TEXT UNIQUE, zip TEXT DEFAULT 'none', price REAL)"
printf 'name,zip,price\r\n"O, Ann",00501,1.5\r\n' >a.csv
quorlite import a.csv t
printf 'Name;Price\nbob;1.234,50\n' | quorlite import --decimal comma - t
echo '{"name": "cy", "zip": [1]}' | quorlite import - t
echo '[{"name": "di", "price": 4.5}]' | quorlite import - t
echo '5.5:ed' | quorlite import --no-header --columns price,name --separator : - t
rows 'O, Ann|00501|1.5 bob|none|1234.5 cy|[1]| di|none|4.5 ed|none|5.5' 'SELECT * FROM t ORDER BY rowid'

printf 'name,price\nfay,1\nbob,2\n' | fails quorlite import - t
printf 'name,price\nfay,1\ngus,n/a\n' >misfit.csv
fails quorlite import misfit.csv t
rows 5 'SELECT count(*) FROM t'
quorlite import --misfits null --batch 1 misfit.csv t
rows gus "SELECT name FROM t WHERE name > 'f' AND price IS NULL"

printf 'title\nname,zip\nJ\xf6rg,007\n' | quorlite import --create --skip-lines 1 --encoding windows-1252 - made
rows '4AC3B67267|007' 'SELECT hex(name), zip FROM made'

sql "CREATE TABLE a(v); CREATE TABLE b(v); INSERT INTO a VALUES (2.0), (x'00ff'), ('1'), (1)"
quorlite query -f jsonl 'SELECT v FROM a' | quorlite import - b
rows "2.0 X'00FF' '1' 1" 'SELECT quote(v) FROM b'
