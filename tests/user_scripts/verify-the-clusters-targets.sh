#!/usr/bin/env bash
# Without `--from`, `verify` asks the cluster for its targets. A damaged backup fails it.
source "$(dirname "$0")/lib.sh"

start_node 1
mkdir nas
sql 'CREATE TABLE t(v); INSERT INTO t VALUES (1)'
quorlite backups add "file://$PWD/nas?same_disk=true"
quorlite verify
stop_node 1
truncate --size 100 nas/*.db.gz
exits 7 quorlite verify --from "file://$PWD/nas"
