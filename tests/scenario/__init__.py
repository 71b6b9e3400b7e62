"""The scenario test: operates the real programs as an operator would, injects failures, and checks
the documented guarantees after each step. A check is "green" if it raises no alarm.

The test relies only on the manual, and on the programs' output and exit statuses.
scripts/testing/scenario starts it.

    __main__   runs the seeds, and prints the counts
    acts       deliberate actions of the operator
    mishaps    failures, and the recovery from them
    crowded    time travel and reverts on an SD card that is nearly full
    steps      the list of steps, and how to add one
    judge      the check after each step
    advice     finds the commands in a message, and runs them
    reverts    runs a revert, and the command that its refusal offers
    world      one cluster with its targets
    setups     the four set-ups of the guides
    routine    cron, the logger, the mirror and the open transaction
    entrances  the different ways to do one job
    truth      the expected rows, in plain SQLite
    hardware   hosts, disks and the LAN
    journal    the record of commands, and the kinds of faults
"""
