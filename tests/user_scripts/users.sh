#!/usr/bin/env bash
# `users` manages passwords, tokens and permissions. A missing permission gives status 5.
source "$(dirname "$0")/lib.sh"

start_node 1
sql 'CREATE TABLE t(v)'
quorlite users add admin --perms all >admin.password
admin() { quorlite -u admin --password-file admin.password "$@"; }
password=$(admin users add app --perms query)
exits 5 quorlite query 'SELECT 1'
rows 0 -u "app:$password" 'SELECT count(*) FROM t'
exits 5 quorlite -u "app:$password" execute 'INSERT INTO t VALUES (1)'
admin users perms app query,execute
QUORLITE_USER=app:$password sql 'INSERT INTO t VALUES (1)'
json 'any(.users[]; .username == "app" and (.perms | sort) == ["execute", "query"] and .source == "cluster")' \
    admin users --json

token=$(admin users token app)
request() { curl -s -o /dev/null -w '%{http_code}' -H "Authorization: Bearer $token" "$URL/db/query?q=SELECT+1"; }
prints 200 request
admin users token app --revoke all
prints 401 request

echo chosen-password | admin users password app --new-password-file -
exits 5 quorlite -u "app:$password" query 'SELECT 1'
rows 1 -u app:chosen-password 'SELECT v FROM t'
admin users remove app
exits 5 quorlite -u app:chosen-password query 'SELECT 1'
