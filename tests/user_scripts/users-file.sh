#!/usr/bin/env bash
# A file of `-auth` accepts the hashes of `hash-password`.
source "$(dirname "$0")/lib.sh"

cat >users.json <<END
[{"username": "ann", "password": "$(echo first | quorlite hash-password)", "perms": ["query"]},
 {"username": "bob", "password": "$(echo second | quorlite hash-password --kind bcrypt)", "perms": ["query"]},
 {"username": "*", "perms": ["ready"]}]
END
start_node 1 -auth users.json
rows 1 -u ann:first 'SELECT 1'
rows 1 -u bob:second 'SELECT 1'
exits 5 quorlite -u ann:second query 'SELECT 1'
