"""The shop: measures reverts under a real ORM. scripts/bench/revert starts it.

Plain SQLite judges the results. The programs give only their statuses and the file of conflicts.

    __main__     runs the cases, and prints the counts
    case         one mistake, the later writes, and the revert
    models       the tables, their first rows, and the mistakes
    application  the ORM's writes, and the record of what each one meant
    states       reads backups, and runs that record on them
    verdict      compares the reverted rows with the right ones
    large        the time and the memory of large reverts
    node         a server and its client
"""
