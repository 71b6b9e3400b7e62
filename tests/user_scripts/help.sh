#!/usr/bin/env bash
# Help, versions, completions and the manual need no server.
source "$(dirname "$0")/lib.sh"

has_output() { "$@" >output && test -s output; }
has_output quorlite --help
has_output quorlite --version
has_output quorlite query -h
has_output quorlite help restore
has_output quorlite help start
has_output quorlite man
has_output quorlited help
has_output quorlited help cluster
quorlited -version
quorlite completions bash >completions.bash
prints loaded bash -c 'source completions.bash && complete -p quorlite >/dev/null && echo loaded'
