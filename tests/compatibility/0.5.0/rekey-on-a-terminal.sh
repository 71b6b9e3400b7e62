#!/usr/bin/env bash
# `rekey` removes the members that are not kept, and does not wait for an answer on a terminal.
source "$(dirname "$0")/../lib.sh"

set_up_box 1 init >token
set_up_box 2 join -raft-non-voter token
eventually json 'length == 2' as_box 1 quorlite nodes --all -f json
crash_node 2
on_terminal 'quorlited rekey -keep 1 data1'
eventually json 'map(.id) == ["1"]' as_box 1 quorlite nodes --all -f json
