"""What a program learns about a commit whose request or response is lost."""

from __future__ import annotations

import json
import sqlite3
import unittest
import urllib.error
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from unittest import mock

import quorlite
from quorlite import OutcomeUnknown, TransactionLost
from relay import Relay
from support import DEADLINE_SECONDS, Cluster, eventually, fetch

INSERT = "INSERT INTO t VALUES (?)"


class OutcomeTest(unittest.TestCase):
    def setUp(self) -> None:
        self.node = Cluster().__enter__()
        self.addCleanup(self.node.__exit__)
        self.relay = Relay(self.node.addresses[0])
        self.addCleanup(self.relay.close)
        self.db = self.connect(DEADLINE_SECONDS)
        self.db.executescript("""PRAGMA foreign_keys = ON; CREATE TABLE t (a CHECK (a > 0));
            CREATE TABLE parent (id INTEGER PRIMARY KEY);
            CREATE TABLE child (id REFERENCES parent DEFERRABLE INITIALLY DEFERRED)""")

    def connect(self, seconds: float) -> quorlite.Connection:
        db = quorlite.connect(self.relay.url, isolation_level=None, failover_timeout=seconds)
        self.addCleanup(db.close)
        return db

    def rows(self) -> list[int]:
        self.assertEqual((self.relay.drop_request, self.relay.drop_response), (None, None))
        self.assertFalse(self.db.in_transaction)
        return [a for (a,) in self.db.execute("SELECT a FROM t ORDER BY rowid")]

    def post(self, body: bytes) -> Any:
        try:
            response = urllib.request.urlopen(f"{self.node.url}/v3/pipeline", body)
        except urllib.error.HTTPError as refusal:
            response = refusal
        with response:
            return json.load(response)


class SameLeader(OutcomeTest):
    def test_a_commit_that_has_happened_returns(self) -> None:
        for begin, commit in (("BEGIN", "COMMIT"), ("SAVEPOINT s", "RELEASE s")):
            self.db.execute(begin)
            self.db.execute(INSERT, [1])
            self.relay.drop_response = commit.encode()
            self.db.execute(commit)
        self.assertEqual(self.rows(), [1, 1])
        self.assertEqual(self.db.execute("PRAGMA foreign_keys").fetchall(), [(1,)])

    def test_a_commit_that_has_failed_is_lost(self) -> None:
        self.db.executescript("BEGIN; INSERT INTO t VALUES (1); INSERT INTO child VALUES (1)")
        self.relay.drop_response = b"COMMIT"
        self.assertRaises(TransactionLost, self.db.commit)
        self.db.rollback()
        self.db.execute(INSERT, [2])
        self.assertEqual(self.rows(), [2])

    def test_a_single_write_has_its_results(self) -> None:
        self.relay.drop_response = b"INSERT"
        cursor = self.db.execute("INSERT INTO t VALUES (5), (6)")
        self.assertEqual((cursor.rowcount, cursor.lastrowid), (2, 2))
        self.relay.drop_response = b"UPDATE"
        cursor.execute("UPDATE t SET a = a + 1 RETURNING rowid AS id, a")
        self.assertEqual([column[0] for column in cursor.description or ()], ["id", "a"])
        self.assertEqual((cursor.fetchall(), cursor.rowcount), ([(1, 6), (2, 7)], 2))
        self.assertEqual(self.rows(), [6, 7])

    def test_the_next_session_has_the_row_id(self) -> None:
        self.db.execute("CREATE TABLE IF NOT EXISTS w(k PRIMARY KEY) WITHOUT ROWID")
        self.relay.drop_response = b"INSERT"
        self.db.execute("INSERT INTO t(rowid, a) VALUES (42, 1)")
        self.assertEqual(self.db.execute("SELECT last_insert_rowid()").fetchall(), [(42,)])
        self.assertEqual(self.db.execute("REPLACE INTO w VALUES (1)").lastrowid, 42)
        self.db.execute("INSERT INTO t VALUES (last_insert_rowid())")
        self.assertEqual(self.rows(), [1, 42])

    def test_total_changes_continues_in_the_next_session(self) -> None:
        self.db.execute(
            "CREATE TRIGGER r AFTER DELETE ON t BEGIN INSERT INTO parent VALUES (1); END"
        )
        self.db.executescript("INSERT INTO t VALUES (1); DELETE FROM t")
        self.assertEqual(self.db.total_changes, 3)
        self.relay.drop_response = b"INSERT"
        self.db.execute("INSERT INTO t VALUES (5), (6)")
        self.assertEqual(self.db.total_changes, 5)
        self.db.executescript("DELETE FROM parent; DELETE FROM t WHERE a = 5")
        self.assertEqual(self.db.total_changes, 8)
        self.assertRaisesRegex(sqlite3.Error, "was lost", self.db.execute, "SELECT total_changes()")

    def test_returned_text_is_reported_as_lost(self) -> None:
        self.relay.drop_response = b"INSERT"
        cursor = self.db.execute(f"{INSERT} RETURNING 'text'", [1])
        self.assertRaisesRegex(sqlite3.DatabaseError, "has committed", cursor.fetchall)
        self.assertEqual(self.rows(), [1])

    def test_a_failed_write_keeps_its_error_and_its_rows(self) -> None:
        for number, action in enumerate(("ABORT", "FAIL", "ROLLBACK"), 1):
            self.relay.drop_response = b"INSERT"
            with self.assertRaises(sqlite3.IntegrityError) as raised:
                self.db.execute(f"INSERT OR {action} INTO t VALUES (?), (0)", [number])
            self.assertEqual(vars(raised.exception)["sqlite_errorname"], "SQLITE_CONSTRAINT_CHECK")
        self.assertEqual(self.rows(), [2])

    def test_executemany_stops_where_it_has_failed(self) -> None:
        self.relay.drop_response = b"INSERT"
        self.assertEqual(self.db.executemany(INSERT, [[1], [2]]).rowcount, 2)
        self.relay.drop_response = b"INSERT"
        self.assertRaises(sqlite3.IntegrityError, self.db.executemany, INSERT, [[3], [0], [4]])
        self.assertEqual((self.db.total_changes, self.db.execute("SELECT 1").lastrowid), (3, 3))
        self.assertEqual(self.rows(), [1, 2, 3])

    def test_a_script_goes_on_after_its_last_commit(self) -> None:
        self.relay.drop_response = b"INSERT"
        self.db.executescript("""INSERT INTO t VALUES (1);
            BEGIN; INSERT INTO t VALUES (2); ROLLBACK;
            BEGIN; INSERT INTO t VALUES (3); COMMIT;
            BEGIN; INSERT INTO t VALUES (4)""")
        self.db.commit()
        self.assertEqual(self.rows(), [1, 3, 4])

    def test_a_delayed_request_cannot_commit(self) -> None:
        self.relay.drop_request = b"INSERT"
        self.db.execute(INSERT, [1])
        # Without the baton, only the ticket can stop the delayed request.
        delayed = json.dumps({**json.loads(self.relay.dropped), "baton": None})
        self.assertIn(self.post(delayed.encode())["code"], ("TICKET_USED", "TICKET_EXPIRED"))
        self.assertEqual(self.rows(), [1])

    def test_a_temporary_table_of_the_commit_is_reported_as_lost(self) -> None:
        self.db.executescript("BEGIN; INSERT INTO t VALUES (1); CREATE TEMP TABLE t (a)")
        self.relay.drop_response = b"COMMIT"
        self.db.commit()
        with self.assertRaisesRegex(sqlite3.OperationalError, "connect again"):
            self.db.execute("DELETE FROM t")


class NewLeader(SameLeader):
    """The node restarts before the client notices the loss."""

    def setUp(self) -> None:
        super().setUp()
        # A node dies with the thread that started it, so that thread must outlive the relay's.
        starter = ThreadPoolExecutor(1)
        self.addCleanup(starter.shutdown)
        self.relay.after_drop = lambda: starter.submit(self.node.kill_leader).result()

    def test_a_commit_that_has_not_arrived_is_lost(self) -> None:
        self.db.executescript("BEGIN; INSERT INTO t VALUES (1)")
        self.relay.drop_request = b"COMMIT"
        self.assertRaises(TransactionLost, self.db.commit)
        self.db.rollback()
        self.assertEqual(self.rows(), [])


class Tickets(OutcomeTest):
    def test_a_commit_that_has_not_arrived_is_sent_again(self) -> None:
        self.db.executescript("BEGIN; INSERT INTO t VALUES (1)")
        self.relay.drop_request = b"COMMIT"
        self.db.commit()
        self.assertEqual(self.rows(), [1])

    def test_a_write_that_a_proxy_has_repeated_runs_once(self) -> None:
        self.relay.repeat = b"INSERT"
        self.assertEqual(self.db.execute(INSERT, [1]).lastrowid, 1)
        self.assertEqual(self.rows(), [1])

    def test_the_refusal_of_a_proxy_does_not_repeat_a_write(self) -> None:
        def refuse_lookups() -> None:
            self.relay.drop_response = b"outcome_of"

        for count, status in enumerate((408, 429), 1):
            db = self.connect(0.2)
            self.relay.instead = b"HTTP/1.1 %d No\r\nContent-Length: 0\r\n\r\n" % status
            self.relay.drop_response, self.relay.after_drop = b"INSERT", refuse_lookups
            self.assertRaises(OutcomeUnknown, db.execute, INSERT, [1])
            self.relay.drop_response = None
            self.assertEqual(self.rows(), [1] * count)

    def test_a_write_is_one_request(self) -> None:
        self.relay.sent = b""
        with mock.patch("quorlite._tickets._RENEWAL_SECONDS", float("inf")):
            for number in (1, 2, 3):
                self.db.execute(INSERT, [number])
        self.assertEqual(self.relay.sent.count(b"POST "), 3)

    def test_a_waiting_write_has_no_outcome_yet(self) -> None:
        ticket = self.post(b'{"requests":[],"wants_ticket":true}')["ticket"]
        batch = {"steps": [{"stmt": {"sql": "INSERT INTO t VALUES (2)"}}]}
        question = json.dumps({"requests": [], "outcome_of": ticket}).encode()
        self.db.executescript("BEGIN; INSERT INTO t VALUES (1)")
        with ThreadPoolExecutor() as pool:
            pool.submit(self.post, json.dumps({"ticket": ticket, "batch": batch}).encode())
            try:
                eventually(lambda: "VALUES (2)" in str(fetch(f"{self.node.url}/ps")))
                self.assertEqual(self.post(question)["code"], "UNAVAILABLE")
            finally:
                self.db.commit()
        outcome = eventually(lambda: self.post(question).get("outcome"))
        self.assertEqual((outcome["type"], outcome["last_insert_rowid"]), ("committed", "2"))

    def test_without_a_leader_the_outcome_stays_unknown(self) -> None:
        db = self.connect(0)
        self.relay.drop_response, self.relay.after_drop = b"INSERT", lambda: self.node.kill(0)
        self.assertRaises(OutcomeUnknown, db.execute, INSERT, [1])
