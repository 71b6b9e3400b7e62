#!/usr/bin/env bash
# `init` and `join` set up a cluster with TLS and passwords, and `rekey` replaces its secrets.
source "$(dirname "$0")/lib.sh"

set_up_box 1 init >token
set_up_box 2 join token
eventually as_box 2 quorlite execute --once=create 'CREATE TABLE t(v); INSERT INTO t VALUES (1)'
eventually json 'map(select(.voter)) | length == 2' as_box 1 quorlite nodes -f json
login() { quorlite -H "https://$(http_address 1)" -c data1/setup/ca.pem -u admin --password-file "$1" tables; }
cp data1/setup/admin.password old.password
eventually prints t login old.password
exits 5 quorlite -H "https://$(http_address 1)" -c data1/setup/ca.pem tables

quorlited rekey -keep 1,2 data1 >new-token
test -s new-token
exits 1 cmp -s token new-token
eventually prints t login data1/setup/admin.password
exits 5 login old.password
eventually prints 1 as_box 2 quorlite query -f list 'SELECT v FROM t'
