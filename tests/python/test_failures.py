"""Tests the errors that a program gets when a connection breaks or its transaction is lost."""

from __future__ import annotations

import itertools
import os
import signal
import sqlite3
import subprocess
import sys
import threading
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Callable
from unittest import mock

from quorlite import OutcomeUnknown, TransactionLost
from relay import RelayTest
from support import PATIENT_DRIVER, eventually, fetch

INSERT = "INSERT INTO t VALUES (?)"
ENDLESS = "WITH RECURSIVE n(a) AS (SELECT 1 UNION ALL SELECT a FROM n) SELECT count(*) FROM n"


class FailureTest(RelayTest):
    def assert_failed_until_rollback(self, kind: type[Exception]) -> None:
        db = self.db
        calls: list[Callable[[], object]] = [
            db.commit,
            db.commit,
            lambda: db.execute(INSERT, [7]),
            lambda: db.execute("SELECT 1"),
            lambda: db.execute("END"),
            lambda: db.execute("ROLLBACK TO s"),
            lambda: db.executemany(INSERT, [[7]]),
            lambda: db.executescript("INSERT INTO t VALUES (7)"),
            lambda: setattr(db, "isolation_level", None),
            lambda: setattr(db, "autocommit", True),
        ]
        for call in calls:
            self.assertRaises(kind, call)
            self.assertTrue(db.in_transaction)
        db.rollback()
        with db:
            db.execute(INSERT, [9])

    def lose_a_response(self) -> None:
        self.relay.drop_response = b"SELECT 42"
        self.assertEqual(self.db.execute("SELECT 42").fetchall(), [(42,)])

    def work(self) -> Any:
        return fetch(f"{self.node.url}/ps")["work"]

    def runs_endlessly(self) -> bool:
        return "RECURSIVE" in str(self.work())


class Broken(FailureTest):
    def test_a_lost_transaction_stays_failed_in_every_mode(self) -> None:
        for mode in (-1, True, False):
            self.db.autocommit = mode
            self.db.execute("SAVEPOINT s")
            self.db.execute(INSERT, [1])
            self.assertRaises(TransactionLost, self.lose_a_response)
            self.assert_failed_until_rollback(TransactionLost)
        self.assertEqual(self.committed(), [9, 9, 9])

    def test_a_swallowed_loss_fails_the_with_block(self) -> None:
        with self.assertRaises(TransactionLost), self.db:
            self.relay.drop_response = b'"last"'
            rows = [["first"]] * 1000 + [["last"]]
            self.assertRaises(TransactionLost, self.db.executemany, INSERT, rows)
        self.assertFalse(self.db.in_transaction)
        self.assertEqual(self.committed(), [])

    def test_a_commit_that_finds_the_loss_does_not_end_it(self) -> None:
        self.db.execute(INSERT, [1])
        (work,) = (it for it in self.work() if it["blocks_writes"])
        urllib.request.urlopen(f"{self.node.url}/kill?id={work['id']}", b"").close()
        self.assert_failed_until_rollback(sqlite3.OperationalError)
        self.assertEqual(self.committed(), [9])

    def test_begin_works_once_a_commit_has_reported_the_loss(self) -> None:
        self.db.isolation_level = None
        for commit in (self.db.commit, lambda: self.db.execute("COMMIT")):
            self.db.execute("BEGIN IMMEDIATE")
            self.db.execute(INSERT, [1])
            self.assertRaises(TransactionLost, self.lose_a_response)
            self.assertRaises(TransactionLost, self.db.execute, "BEGIN")
            self.assertRaises(TransactionLost, commit)
            self.assertRaisesRegex(sqlite3.Error, "syntax", self.db.execute, "BEGIN bogus")
            self.assertRaises(TransactionLost, self.db.execute, INSERT, [2])
            self.assertRaises(TransactionLost, self.db.execute, "SAVEPOINT s")
            self.db.execute("BEGIN IMMEDIATE")
            self.db.execute(INSERT, [3])
            commit()
        self.assertEqual(self.committed(), [3, 3])

    def test_without_the_log_an_unanswered_commit_stays_unknown(self) -> None:
        self.relay.forget_outcomes()
        for begin, commit in (("BEGIN", "COMMIT"), ("SAVEPOINT s", "RELEASE s")):
            self.db.execute(begin)
            self.db.execute(INSERT, [1])
            self.relay.drop_response = commit.encode()
            self.assertRaises(OutcomeUnknown, self.db.execute, commit)
            self.assertEqual(self.relay.sent.count(commit.encode()), 1)
            self.assert_failed_until_rollback(OutcomeUnknown)
        self.assertEqual(self.committed(), [1, 1, 9, 9])

    def test_without_the_log_no_unanswered_write_is_repeated(self) -> None:
        self.relay.forget_outcomes()
        self.relay.instead = b"HTTP/1.1 503 Proxy\r\nContent-Length: 0\r\n\r\n"
        for script in (
            "INSERT INTO t VALUES (1)",
            "WITH n(a) AS (SELECT 2) INSERT INTO t SELECT a FROM n",
            "BEGIN; INSERT INTO t VALUES (3); END",
            "BEGIN; ROLLBACK; INSERT INTO t VALUES (4)",
            "PRAGMA main.user_version = 0",
        ):
            self.relay.drop_response = b'steps":[{'
            self.assertRaises(OutcomeUnknown, self.db.executescript, script)
            self.db.rollback()
        self.assertEqual(self.committed(), [1, 2, 3, 4])

    def test_without_the_log_a_write_that_a_proxy_has_repeated_is_unknown(self) -> None:
        self.relay.forget_outcomes()
        self.db.execute(INSERT, [1])
        self.relay.repeat = b"COMMIT"
        self.assert_failed_until_rollback(OutcomeUnknown)
        self.relay.repeat = b"INSERT"
        self.assertRaises(OutcomeUnknown, self.db.executescript, "INSERT INTO t VALUES (2)")
        self.assertEqual(self.committed(), [1, 2, 9])

    def test_an_outage_leaves_no_used_baton(self) -> None:
        db = self.connect(self.relay.url, failover_timeout=0)
        self.relay.drop_response = b"SELECT 42"
        with mock.patch("quorlite._http._open", side_effect=ConnectionRefusedError):
            self.assertRaises(sqlite3.OperationalError, db.execute, "SELECT 42")
        db.executescript("INSERT INTO t VALUES (1)")
        self.assertEqual(self.committed(), [1])

    def test_a_socket_that_closes_as_a_request_arrives_costs_nothing(self) -> None:
        self.db.isolation_level = None
        insert = "INSERT INTO t VALUES (1)"
        for sql in (insert, "BEGIN", insert, "SELECT 1", "COMMIT"):
            self.relay.drop_request = b"POST"
            self.db.execute(sql)
        self.assertEqual(self.committed(), [1, 1])

    def test_the_first_write_of_a_transaction_goes_on_by_itself(self) -> None:
        self.relay.drop_response = b"INSERT"
        with self.db:
            self.db.execute(INSERT, [1])
        self.assertEqual(self.committed(), [1])

    def test_a_new_session_has_the_pragmas(self) -> None:
        self.db.executescript("""PRAGMA foreign_keys = ON; PRAGMA main.case_sensitive_like(1);
            BEGIN; PRAGMA foreign_keys = OFF; COMMIT; PRAGMA user_version = 0""")
        self.lose_a_response()
        query = "SELECT 'a' LIKE 'A', * FROM pragma_foreign_keys"
        self.assertEqual(self.db.execute(query).fetchall(), [(0, 1)])
        self.assertEqual(self.relay.sent.count(b"user_version"), 1)

    def test_a_new_session_invents_no_row_id(self) -> None:
        query = "SELECT last_insert_rowid()"
        self.db.executescript("INSERT INTO t VALUES (1)")
        self.lose_a_response()
        self.assertEqual(self.db.execute(query).fetchall(), [(1,)])
        self.assertRaisesRegex(
            sqlite3.OperationalError, "lost", self.db.execute, "SELECT changes()"
        )
        partial = "INSERT OR FAIL INTO t (rowid) VALUES (2), (2)"
        self.assertRaises(sqlite3.IntegrityError, self.db.executescript, partial)
        self.lose_a_response()
        self.assertRaisesRegex(sqlite3.OperationalError, "lost", self.db.execute, query)
        self.db.execute(INSERT, [3])
        self.assertEqual(self.db.execute(query).fetchall(), [(3,)])

    def test_no_statement_for_a_lost_temporary_table_meets_a_lasting_one(self) -> None:
        self.db.execute("CREATE TEMP TABLE t (a)")
        self.db.execute("DROP TABLE t")
        self.lose_a_response()
        self.db.execute("CREATE TABLE temp.t (a)")
        for call in (self.lose_a_response, lambda: self.db.execute("DROP TABLE t")):
            self.assertRaisesRegex(sqlite3.OperationalError, "connect again", call)
            self.db.rollback()
        self.assertEqual(self.committed(), [])


class Process(FailureTest):
    def setUp(self) -> None:
        super().setUp()
        # A signal must not be sent for the statement of an earlier test.
        eventually(lambda: not self.runs_endlessly())

    def run_program(self, text: str) -> None:
        start = f"import os, sys, quorlite\n{PATIENT_DRIVER}\n"
        start += f"db = quorlite.connect({self.node.url!r})\n"
        subprocess.run([sys.executable, "-c", start + text], check=True)

    def test_interrupt(self) -> None:
        def interrupt() -> None:
            eventually(self.runs_endlessly)
            self.db.interrupt()

        for before in ("SELECT 1", "INSERT INTO t VALUES (1)"):
            self.db.execute(before)
            self.db.interrupt()
            eventually(lambda: not self.runs_endlessly())
            with ThreadPoolExecutor() as pool:
                pool.submit(interrupt)
                with self.assertRaisesRegex(sqlite3.OperationalError, "^interrupted$"):
                    self.db.execute(ENDLESS)
        self.assert_failed_until_rollback(sqlite3.OperationalError)
        self.assertEqual(self.committed(), [9])

    def test_a_progress_handler_stops_a_statement(self) -> None:
        threads = set()

        def stop() -> bool:
            threads.add(threading.get_ident())
            return self.runs_endlessly()

        endless_write = f"INSERT INTO t SELECT 1 UNION ALL SELECT * FROM ({ENDLESS})"
        self.db.isolation_level = None
        for handler in (stop, lambda: stop() and 1 / 0):
            for sql in (ENDLESS, endless_write):
                self.db.set_progress_handler(handler, 1000)
                self.assertRaisesRegex(
                    sqlite3.OperationalError, "^interrupted$", self.db.execute, sql
                )
                eventually(lambda: not self.runs_endlessly())
                self.assertEqual(self.db.execute("SELECT * FROM t").fetchall(), [])
        self.assertEqual(threads, {threading.get_ident()})

    def test_a_progress_handler_stops_a_query_after_its_first_rows(self) -> None:
        many = "SELECT hex(zeroblob(500)) FROM generate_series(1, 2000)"
        cursor = self.db.execute(f"{many} UNION ALL SELECT * FROM ({ENDLESS})")
        calls = itertools.count()
        self.db.set_progress_handler(lambda: next(calls) > 50, 1000)
        self.assertRaisesRegex(sqlite3.OperationalError, "^interrupted$", cursor.fetchall)
        eventually(lambda: not self.runs_endlessly())
        self.db.set_progress_handler(lambda: True, 0)
        self.assertEqual(len(self.db.execute(many).fetchall()), 2000)

    def test_ctrl_c_ends_the_statement_and_its_transaction(self) -> None:
        def press() -> None:
            eventually(self.runs_endlessly)
            os.kill(os.getpid(), signal.SIGINT)

        # A shell starts a job in the background with this signal ignored.
        signal.signal(signal.SIGINT, signal.default_int_handler)
        self.db.execute(INSERT, [1])
        with ThreadPoolExecutor() as pool:
            pool.submit(press)
            self.assertRaises(KeyboardInterrupt, self.db.execute, ENDLESS)
        self.assert_failed_until_rollback(TransactionLost)
        self.assertEqual(self.committed(), [9])

    def test_the_timeout_of_an_alarm_is_not_taken_for_that_of_a_socket(self) -> None:
        def give_up(*_: object) -> None:
            raise TimeoutError

        def ring() -> None:
            eventually(self.runs_endlessly)
            os.kill(os.getpid(), signal.SIGALRM)

        self.addCleanup(signal.signal, signal.SIGALRM, signal.signal(signal.SIGALRM, give_up))
        self.db.execute(INSERT, [1])
        with ThreadPoolExecutor() as pool:
            pool.submit(ring)
            self.assertRaises(TimeoutError, self.db.execute, ENDLESS)
        self.assert_failed_until_rollback(TransactionLost)
        self.assertEqual(self.committed(), [9])

    def test_a_dropped_connection_frees_the_write_lock(self) -> None:
        self.node.connect().execute(INSERT, [1])
        self.run_program("db.execute('INSERT INTO t VALUES (2)')")
        with self.db:
            self.db.execute(INSERT, [3])
        self.assertEqual(self.committed(), [3])

    def test_a_child_process_leaves_the_transaction_to_its_parent(self) -> None:
        self.run_program("""
db.execute("INSERT INTO t VALUES (1)")
if not os.fork():
    sys.exit()
if not os.fork():
    try:
        db.commit()
    except quorlite.TransactionLost:
        db.rollback()
        sys.exit(len(db.execute("SELECT * FROM t").fetchall()))
    sys.exit(1)
assert os.wait()[1] == os.wait()[1] == 0
db.commit()""")
        self.assertEqual(self.committed(), [1])

    def test_threads(self) -> None:
        shared = self.connect(check_same_thread=False)
        with ThreadPoolExecutor(4) as pool, shared:
            self.assertRaises(sqlite3.ProgrammingError, pool.submit(self.db.cursor).result)
            ids = list(pool.map(lambda n: shared.execute(INSERT, [n]).lastrowid, range(20)))
        self.assertEqual(self.committed("SELECT rowid FROM t ORDER BY a"), ids)

    def test_a_short_timeout_leaves_the_lock_to_its_holder(self) -> None:
        hasty = self.connect(timeout=0)
        with self.db:
            self.db.execute(INSERT, [1])
            with self.assertRaisesRegex(sqlite3.OperationalError, "database is locked"):
                hasty.execute(INSERT, [2])
        self.assertEqual(hasty.execute("SELECT * FROM t").fetchall(), [(1,)])
