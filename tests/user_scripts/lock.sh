#!/usr/bin/env bash
# `lock` runs one command at a time and returns its status, and `locks` lists the holder.
source "$(dirname "$0")/lib.sh"

start_node 1
exits 42 quorlite lock job -- sh -c 'exit 42'
json 'any(.name == "job" and .state == "held")' quorlite lock job -- quorlite locks --json
exits 11 quorlite lock job -- quorlite lock --no-wait job -- touch ran
prints job quorlite lock job -- printenv QUORLITE_LOCK
first=$(quorlite lock job -- printenv QUORLITE_FENCE)
test "$(quorlite lock job -- printenv QUORLITE_FENCE)" -gt "$first"

quorlite lock nightly --at-least 1h -- true
exits 11 quorlite lock nightly --at-least 1h -- touch ran
test ! -e ran
sql "DELETE FROM quorlite_locks WHERE name = 'nightly'"
quorlite lock nightly --at-least 1h -- true
