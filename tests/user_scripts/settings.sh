#!/usr/bin/env bash
# A setting of the cluster overrides the node's flag until it is unset, and survives a restart.
source "$(dirname "$0")/lib.sh"

start_node 1 -recursive-triggers
setting_is() {
    json "any(.settings[]; .name == \"recursive-triggers\" and .value == $1 and .source == \"$2\")" \
        quorlite settings --json
}
setting_is true flag
quorlite settings set recursive-triggers false
setting_is false cluster
quorlite settings unset recursive-triggers
setting_is true flag
quorlite settings import --yes
stop_node 1
start_node 1
eventually setting_is true cluster
fails quorlite settings set no-such-setting 1
