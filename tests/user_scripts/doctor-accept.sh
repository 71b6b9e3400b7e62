#!/usr/bin/env bash
# `doctor --accept` stops counting a finding as a problem, until `--unaccept`.
source "$(dirname "$0")/lib.sh"

start_node 1
# A cluster of two voters stops when either is lost, which is a risk that the owner may accept.
join_node 2
report() { quorlite doctor --json || [ $? = 4 ]; }
eventually json 'map(select(.voter)) | length == 2' quorlite nodes -f json
eventually json 'any(.problems[]; .kind == "few-voters" and .can_accept)' report
id=$(report | jq -er 'first(.problems[] | select(.kind == "few-voters")).id')
quorlite doctor --accept "$id"
json "all(.problems[]; .id != \"$id\") and any(.accepted[]; .id == \"$id\")" report
quorlite doctor --unaccept "$id"
json "any(.problems[]; .id == \"$id\")" report
