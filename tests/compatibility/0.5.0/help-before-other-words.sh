#!/usr/bin/env bash
# `-h` prints the help also if a command or its arguments follow.
source "$(dirname "$0")/../lib.sh"

has_output() { "$@" >output && test -s output; }
has_output quorlite -h backup
has_output quorlite backups -h add
has_output quorlite query -h 'SELECT 1'
has_output quorlite backup -h -o app.db
