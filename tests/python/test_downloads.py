"""Tests that large results and backups either arrive complete or raise an error."""

from __future__ import annotations

import os
import re
import sqlite3
import subprocess
import sys
import threading
import unittest
from contextlib import closing
from pathlib import Path

from relay import RelayTest
from support import PATIENT_DRIVER, Cluster, eventually, fetch

SERIES = "SELECT value, hex(randomblob(500)) FROM generate_series(1, ?)"

LOOP = f"""
import sys, quorlite
{PATIENT_DRIVER}
db = quorlite.connect(sys.argv[1])
count = int(sys.argv[2])
for begin in ("", "BEGIN"):
    db.execute(begin)
    assert sum(row[0] for row in db.execute("SELECT * FROM t")) == count * (count + 1) // 2
db.close()
print(open("/proc/self/status").read())
"""


def is_downloading() -> bool:
    return any(thread.name == "quorlite-rows" for thread in threading.enumerate())


def peak_megabytes(status: str) -> float:
    return int(re.findall(r"VmHWM:\s*(\d+)", status)[0]) * 1024 / 1e6


class Results(RelayTest):
    def test_a_loop_may_write_and_commit(self) -> None:
        for begin in ("", "BEGIN IMMEDIATE"):
            self.db.execute(begin)
            for value, _ in self.db.execute(SERIES, [600]):
                if value in (1, 600):
                    with self.db:
                        self.db.execute("INSERT INTO t VALUES (?)", [value])
        self.assertEqual(self.committed(), [1, 1, 600, 600])

    def test_a_resting_loop_keeps_nothing_open_on_the_server(self) -> None:
        rows = self.db.execute(SERIES, [3000])
        eventually(lambda: not is_downloading())
        self.assertEqual([row[0] for row in rows], list(range(1, 3001)))

    def test_an_endless_result_begins_and_ends_with_its_cursor(self) -> None:
        self.assertEqual(self.db.execute(SERIES, [2**62]).fetchone()[0], 1)
        rows = self.db.execute(SERIES, [2**62])
        self.db.interrupt()
        self.assertRaisesRegex(sqlite3.OperationalError, "interrupted", rows.fetchall)
        eventually(lambda: not is_downloading() and not fetch(f"{self.node.url}/ps")["work"])

    def test_a_cut_result_is_repeated_or_raises(self) -> None:
        self.relay.cut_after = 5000
        self.assertEqual(len(self.db.execute(SERIES, [600]).fetchall()), 600)
        self.relay.cut_after = 400_000
        rows = self.db.execute(SERIES, [600])
        for call in (rows.fetchall, rows.fetchone):
            self.assertRaisesRegex(sqlite3.OperationalError, "incomplete", call)

    def test_an_error_after_many_rows_raises(self) -> None:
        with self.assertRaisesRegex(sqlite3.OperationalError, "malformed JSON"):
            self.db.execute(f"{SERIES} WHERE json(iif(value < 500, 1, '{{'))", [600]).fetchall()


class Memory(unittest.TestCase):
    def test_a_loop_does_not_hold_its_rows(self) -> None:
        count = int(os.getenv("ROWS", "30000"))
        flags = ["-memory-max", os.getenv("MEMORY_MAX", "0")]
        with Cluster(flags=flags) as node, closing(node.connect(isolation_level=None)) as db:
            db.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, name, share)")
            fill = "INSERT INTO t SELECT value, hex(randomblob(16)), value / 7.0"
            for first in range(1, count + 1, 50_000):
                db.execute(
                    f"{fill} FROM generate_series(?, ?)", [first, min(first + 49_999, count)]
                )
            command = [sys.executable, "-c", LOOP, node.url, str(count)]
            ours = peak_megabytes(subprocess.check_output(command, text=True))
            servers = peak_megabytes(Path(f"/proc/{node.nodes[0].pid}/status").read_text())
        print(f"{count} rows: Python {ours:.1f} MB, the node {servers:.1f} MB")
        self.assertLess(ours, 32)


class Backups(RelayTest):
    def setUp(self) -> None:
        super().setUp()
        self.db.executescript("CREATE INDEX i ON t (upper(a)); INSERT INTO t VALUES ('needle')")
        self.target = sqlite3.connect(":memory:")
        self.addCleanup(self.target.close)

    def test_a_cut_backup_is_taken_again(self) -> None:
        self.relay.cut_after = 5000
        self.db.backup(self.target)
        self.assertEqual(self.target.execute("SELECT * FROM t").fetchall(), [("needle",)])

    def test_the_target_may_be_a_file(self) -> None:
        self.db.backup(self.node.folder / "copy.db")
        with closing(sqlite3.connect(self.node.folder / "copy.db")) as copy:
            self.assertEqual(list(copy.iterdump()), list(self.db.iterdump()))

    def test_a_damaged_backup_leaves_the_target_alone(self) -> None:
        self.target.execute("CREATE TABLE old (a)")
        self.relay.change = lambda piece: piece.replace(b"needle", b"noodle")
        self.assertRaisesRegex(sqlite3.DatabaseError, "index i", self.db.backup, self.target)
        self.target.execute("SELECT * FROM old")

    def test_a_backup_does_not_leave_out_the_open_transaction(self) -> None:
        self.db.execute("DELETE FROM t")
        self.assertRaisesRegex(sqlite3.OperationalError, "commit first", self.db.serialize)
