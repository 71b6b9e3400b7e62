"""Prints the client's CPU time for a point query, compared with `turso-serverless`."""

from __future__ import annotations

import importlib
import statistics
import time
from typing import Any

from support import Cluster

ROUNDS = 5
QUERIES = 1000


def microseconds_per_query(db: Any) -> float:
    begin = time.process_time()
    for key in range(1, QUERIES + 1):
        assert db.execute("SELECT * FROM t WHERE id = ?", (key,)).fetchone()[0] == key
    return (time.process_time() - begin) / QUERIES * 1e6


def main() -> None:
    with Cluster() as node:
        ours, theirs = node.connect(), importlib.import_module("turso_serverless").connect(node.url)
        ours.executescript(f"""CREATE TABLE t (id INTEGER PRIMARY KEY, name, share);
            INSERT INTO t SELECT value, hex(value), value / 7.0
            FROM generate_series(1, {QUERIES})""")
        rounds = [[microseconds_per_query(db) for db in (ours, theirs)] for _ in range(ROUNDS)]
    for name, times in zip(("quorlite", "turso-serverless"), zip(*rounds)):
        print(f"{name}: {statistics.median(times):.0f} microseconds")


if __name__ == "__main__":
    main()
