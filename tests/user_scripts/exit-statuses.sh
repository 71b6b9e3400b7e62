#!/usr/bin/env bash
# The client's exit status tells the kinds of errors apart, and errors stay out of standard output.
source "$(dirname "$0")/lib.sh"

start_node 1
quorlite ready
quorlite ready --leader --sync
exits 1 quorlite query 'SELECT * FROM missing' >output
equal '' "$(cat output)"
exits 1 quorlite execute 'INSERT INTO missing VALUES (1)'
exits 2 quorlite query --no-such-option 'SELECT 1'
exits 8 quorlite backup -o missing/app.db
exits 0 stop_node 1
exits 3 quorlite query 'SELECT 1'
