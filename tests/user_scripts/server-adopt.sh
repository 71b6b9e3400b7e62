#!/usr/bin/env bash
# `adopt` exits with 1 if the directory has no data of rqlite, and a node can still start there.
source "$(dirname "$0")/lib.sh"

mkdir data1
exits 1 quorlited adopt data1
start_node 1
prints '' quorlite tables
