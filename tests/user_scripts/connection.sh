#!/usr/bin/env bash
# The host comes from options, a settings file or a Unix socket, and `-a` names further nodes.
source "$(dirname "$0")/lib.sh"

start_node 1 -http-socket "$PWD/api.sock"
start_node 2
sql 'CREATE TABLE first(v)'
on 2 sql 'CREATE TABLE second(v)'
address=$(http_address 2)
prints second quorlite -H "$address" tables
prints second env -u QUORLITE_HOST quorlite -H 127.0.0.1 -p "${address#*:}" tables
echo "--host=$address" >client.conf
prints second env -u QUORLITE_HOST QUORLITE_CONFIG=client.conf quorlite tables
prints first quorlite -H "$PWD/api.sock" tables
stop_node 1
prints second quorlite -a "$address" tables
