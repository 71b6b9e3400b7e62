#!/usr/bin/env bash
# `bench` prints JSON, and drops its table afterwards.
source "$(dirname "$0")/lib.sh"

start_node 1
sql 'CREATE TABLE t(v)'
quorlite bench --workload insert --clients 1 --seconds 0.1 --json >result.json
json 'length > 0' jq -s . result.json
prints t quorlite tables
