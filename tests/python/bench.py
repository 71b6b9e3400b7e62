"""Measures the package against a real node. QUORLITED specifies the server executable.

usage: bench.py [WORD...]

Prints the speed of bulk jobs relative to `sqlite3` on a file, so more is better, and the client's
CPU time for a point query, compared with `turso-serverless` if that is installed. A WORD selects
the jobs that end in it, such as "sale: fetchall".
"""

from __future__ import annotations

import asyncio
import importlib.util
import os
import sqlite3
import statistics
import sys
import time
from collections.abc import Iterator
from contextlib import closing
from functools import partial
from typing import Any, Callable

from support import Cluster

ROUNDS = int(os.getenv("ROUNDS", "5"))
QUERIES = 1000

# The number of rows that are fetched, and the columns. A fifth of the rows is inserted.
TABLES = {
    "sale": (500_000, "i, 1 + i * 7919 % 100000, 1 + i * 31 % 10000, 500, datetime(2460000)"),
    "text": (200_000, "i, 'Zo\u00eb \"' || i || '\"' || char(10), format('%0100d', i)"),
    "floats": (200_000, "i, i / 7.0, i * 1e15 / 3, i / 4.0"),
    "nulls": (200_000, "i, iif(i % 2, i, NULL), NULL, iif(i % 3, NULL, 'a')"),
    "blobs": (50_000, "i, CAST(format('%0500d', i) AS BLOB)"),
    "large integers": (200_000, "i, 9223372036854775807 - i, -9223372036854775807 + i"),
    "wide": (20_000, ", ".join(["i", *["i + 1, 'v' || i"] * 50])),
}

# A job receives a connection, and returns something that must be equal on both sides.
Job = Callable[[Any], object]


def fill(db: Any, table: str) -> None:
    count, columns = TABLES[table]
    width = len(db.execute(f"SELECT {columns} FROM (SELECT 1 AS i)").description)
    names = ", ".join(["c0 INTEGER PRIMARY KEY", *(f"c{place}" for place in range(1, width))])
    db.executescript(f"""DROP TABLE IF EXISTS t; DROP TABLE IF EXISTS copy;
        CREATE TABLE t ({names}); CREATE TABLE copy ({names});
        WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {count})
        INSERT INTO t SELECT {columns} FROM n""")


def fetch_all(db: Any) -> object:
    return db.execute("SELECT * FROM t").fetchall()


def fetch_in_transaction(db: Any) -> object:
    with db:
        db.execute("BEGIN")
        return fetch_all(db)


def write(sql: str, rows: Callable[[], Any], db: Any) -> object:
    with db:
        return db.executemany(sql, rows()).rowcount


def in_asyncio(url: str, sql: str, rows: Any, db: Any) -> object:
    is_plain = type(db) is sqlite3.Connection
    module = importlib.import_module("aiosqlite" if is_plain else "quorlite.aiosqlite")
    location = db.execute("PRAGMA database_list").fetchone()[2] if is_plain else url

    async def run() -> object:
        async with module.connect(location) as other:
            if not rows:
                return await other.execute_fetchall(sql)
            cursor = await other.executemany(sql, rows)
            await other.commit()
            return [cursor.rowcount]

    results = []

    # `asyncio.run` formats the result of its task, which would take longer than the query.
    async def keep() -> None:
        results.append(await run())

    asyncio.run(keep())
    return results


def jobs(table: str, rows: list[Any], url: str) -> Iterator[tuple[str, Job]]:
    names = [f"c{place}" for place in range(len(rows[0]))]
    insert = f"INSERT INTO copy VALUES ({', '.join('?' * len(names))})"
    yield "fetchall", fetch_all
    yield "executemany", partial(write, insert, lambda: rows)
    if table != "sale":
        return
    yield "fetchall in a transaction", fetch_in_transaction
    yield "fetchall in asyncio", partial(in_asyncio, url, "SELECT * FROM t", None)
    yield "a loop over the cursor", lambda db: sum(row[1] for row in db.execute("SELECT * FROM t"))
    yield "executemany of a generator", partial(write, insert, lambda: (row for row in rows))
    named = [dict(zip(names, row)) for row in rows]
    sql = f"INSERT INTO copy VALUES (:{', :'.join(names)})"
    yield "executemany with names", partial(write, sql, lambda: named)
    sql = "UPDATE t SET c3 = c3 + 1 WHERE c0 = ?"
    yield "executemany of UPDATE", partial(write, sql, partial(list, [row[:1] for row in rows]))
    yield "executemany in asyncio", partial(in_asyncio, url, insert, rows)


def measure(job: Job, db: Any) -> tuple[float, float, int]:
    """Returns the elapsed seconds, this process's CPU seconds, and a hash of the result."""
    db.executescript("DELETE FROM copy")
    begin, begin_cpu = time.perf_counter(), time.process_time()
    result = job(db)
    return time.perf_counter() - begin, time.process_time() - begin_cpu, hash(repr(result))


def bulk_jobs(node: Cluster, is_selected: Callable[[str], bool]) -> None:
    print(f"{'':44}{'sqlite3':>9}{'quorlite':>9}{'client':>9}{'ratio':>7}")
    with closing(node.connect()) as ours, closing(sqlite3.connect(node.folder / "db")) as plain:
        for table, (count, _) in TABLES.items():
            fill(plain, table)
            rows = plain.execute("SELECT * FROM t LIMIT ?", [count // 5]).fetchall()
            named = [(f"{table}: {name}", job) for name, job in jobs(table, rows, node.url)]
            if selected := [(name, job) for name, job in named if is_selected(name)]:
                fill(ours, table)
            for name, job in selected:
                rounds = [(*measure(job, plain), *measure(job, ours)) for _ in range(ROUNDS)]
                assert all(times[2] == times[5] for times in rounds), f"{name}: the results differ"
                theirs, _, _, elapsed, cpu, _ = map(statistics.median, zip(*rounds))
                print(f"{name:44}{theirs:8.3f}s{elapsed:8.3f}s{cpu:8.3f}s{theirs / elapsed:7.2f}")


def microseconds_per_query(db: Any) -> float:
    begin = time.process_time()
    for key in range(1, QUERIES + 1):
        assert db.execute("SELECT * FROM point WHERE id = ?", (key,)).fetchone()[0] == key
    return (time.process_time() - begin) / QUERIES * 1e6


def point_queries(node: Cluster) -> None:
    ours, theirs = node.connect(), importlib.import_module("turso_serverless").connect(node.url)
    ours.executescript(f"""CREATE TABLE point (id INTEGER PRIMARY KEY, name, share);
        INSERT INTO point SELECT value, hex(value), value / 7.0
        FROM generate_series(1, {QUERIES})""")
    rounds = [[microseconds_per_query(db) for db in (ours, theirs)] for _ in range(ROUNDS)]
    for name, times in zip(("quorlite", "turso-serverless"), zip(*rounds)):
        print(f"point query, {name}: {statistics.median(times):.0f} microseconds")


def main() -> None:
    def is_selected(name: str) -> bool:
        return not sys.argv[1:] or any(name.endswith(word) for word in sys.argv[1:])

    with Cluster() as node:
        bulk_jobs(node, is_selected)
        if is_selected("point query") and importlib.util.find_spec("turso_serverless"):
            point_queries(node)


if __name__ == "__main__":
    main()
