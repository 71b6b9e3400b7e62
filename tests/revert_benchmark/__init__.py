"""Measures how well `quorlite revert` repairs a mistaken statement in a shop application that uses
a real ORM. scripts/bench/revert starts the benchmark.

Plain SQLite computes the expected rows. Only Quorlite's exit statuses and conflict file are used.

    __main__     runs the cases, and prints the counts
    case         one mistake, the later writes, and the revert
    models       the tables, their first rows, and the mistakes
    application  the ORM's writes, and the record of each write's intent
    states       reads backups, and replays that record on them
    verdict      compares the reverted rows with the expected rows
    large        the time and the memory of large reverts
    node         a server and its client
"""
