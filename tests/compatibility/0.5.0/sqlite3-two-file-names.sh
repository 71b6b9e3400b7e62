#!/usr/bin/env bash
# Without a placeholder, two file names in one script both mean the cluster.
source "$(dirname "$0")/../lib.sh"

start_node 1
sql 'CREATE TABLE hosts(name); CREATE TABLE checks(hosts); INSERT INTO hosts VALUES (1)'
prints 1 quorlite sqlite3 hosts.db 'SELECT count(*) FROM hosts'
quorlite sqlite3 checks.db 'INSERT INTO checks VALUES (1)'
prints 1 quorlite sqlite3 hosts.db 'SELECT count(*) FROM hosts'
rows 1 'SELECT hosts FROM checks'
