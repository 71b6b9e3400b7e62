#!/usr/bin/env bash
# `query --in`, `--from`, `-auto-restore`, `.restore` and `.boot` accept an edited backup, once
# its sidecar is removed.
source "$(dirname "$0")/lib.sh"

start_node 1
sql 'CREATE TABLE t(v); INSERT INTO t VALUES (1), (2)'
mkdir seed
quorlite backup -o seed/app.db
sqlite3 seed/app.db 'DELETE FROM t WHERE v = 2'
exits 7 quorlite query --in seed/app.db 'SELECT v FROM t'
rm seed/app.db.json
rows 1 --in seed/app.db 'SELECT v FROM t'

cat >target.json <<END
{"type": "file", "sub": {"dir": "$PWD/seed", "name": "app.db"}}
END
quorlite restore --from target.json --newest-copy
rows 1 'SELECT v FROM t'
start_node 2 -auto-restore target.json
on 2 rows 1 'SELECT v FROM t'

for command in .restore .boot; do
    sql 'DELETE FROM t'
    echo "$command seed/app.db" | quorlite --batch
    rows 1 'SELECT v FROM t'
done
