#!/usr/bin/env bash
# `import --follow` follows a new header, and `--decimal comma` reads 3.301 as 3301.
source "$(dirname "$0")/lib.sh"

start_node 1
sql 'CREATE TABLE meter(place TEXT, watts REAL)'
printf '%s\n' 'place;watts' 'attic;3.301' 'watts;place' '18,5;cellar' | quorlite import --follow --decimal comma - meter
rows 'attic|3301 cellar|18.5' "SELECT place, printf('%g', watts) FROM meter"
