#!/usr/bin/env bash
# At an append-only target, only `prune` removes the backups that `keep` does not retain.
source "$(dirname "$0")/lib.sh"

mkdir nas
cat >target.json <<END
{"type": "file", "sub": {"dir": "$PWD/nas", "name": "app.db.gz"},
 "interval": "1s", "timestamp": true, "append_only": true, "keep": 1}
END
start_node 1 -auto-backup target.json
count() { find nas -maxdepth 1 -name '*_app.db.gz' | wc -l; }
has_backup_of() { rows "$1" --in "$(printf '%s\n' nas/*_app.db.gz | tail -n 1)" 'SELECT max(v) FROM t'; }
sql 'CREATE TABLE t(v)'
for value in 1 2 3; do
    sql 'INSERT INTO t VALUES (?)' "$value"
    eventually has_backup_of "$value"
done
quorlite backups sync
stop_node 1
before=$(count)
quorlite prune --from target.json --dry-run
prints "$before" count
quorlite prune --from target.json
test "$(count)" -lt "$before"
quorlite restore --from target.json --newest-copy -o newest.db
prints 3 sqlite3 newest.db 'SELECT max(v) FROM t'
