"""The play: runs the real programs as an owner would, and judges what they promise.

It knows only the manual, and the programs' output and statuses. scripts/testing/scenario starts it.

    __main__   plays the seeds, and prints the counts
    acts       steps that the owner means to take
    mishaps    steps that happen to the owner
    crowded    a step with looks and reverts on a card that is nearly full
    steps      the list of steps, and how to add one
    judge      the check after each step
    advice     finds the commands in a message, and runs them
    reverts    runs a revert, and the command that its refusal offers
    world      one cluster with its targets
    setups     the four set-ups of the guides
    routine    cron, the logger, the mirror and the open transaction
    entrances  the different ways to do one job
    truth      the right rows, in plain SQLite
    hardware   boxes, disks and the LAN
    journal    the record of commands, and the kinds of faults
"""
