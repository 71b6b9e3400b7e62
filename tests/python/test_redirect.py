"""`redirect()`. It lasts until the process ends, so each test runs a program of its own."""

from __future__ import annotations

import os
import sqlite3
from contextlib import closing

import quorlite
from support import ProgramTest


class Redirect(ProgramTest):
    def assert_placeholders(self, *names: str) -> None:
        """Asserts that these are the only files, and that SQLite cannot use them."""
        files = [path for path in self.directory.rglob("*") if path.is_file()]
        self.assertEqual(sorted(files), [self.directory / name for name in names])
        for path in files:
            with closing(sqlite3.connect(path)) as db:
                self.assertRaisesRegex(sqlite3.Error, "not a database", db.execute, "VACUUM")

    def test_every_spelling_of_the_path_reaches_the_cluster(self) -> None:
        self.db.execute("CREATE TABLE t (x)")
        self.run_program("""
            quorlite.redirect("a b.db", URL)
            os.symlink(".", "link")
            names = ["a b.db", b"./a b.db", pathlib.Path("a b.db").absolute(), "link/a b.db"]
            for number, name in enumerate([*names, "file:a%20b.db?mode=rwc"]):
                db = sqlite3.dbapi2.connect(database=name, isolation_level=None, uri=True)
                db.execute("INSERT INTO t VALUES (?)", [number])
            os.chdir("/")
            sqlite3.connect(names[2], 5, 0, None).execute("INSERT INTO t VALUES (5)")
        """)
        self.assertEqual(self.committed(), [0, 1, 2, 3, 4, 5])
        self.assert_placeholders("a b.db")

    def test_a_path_stays_redirected_in_the_home_directory_and_behind_a_changed_link(self) -> None:
        self.db.execute("CREATE TABLE t (x)")
        self.run_program("""
            os.environ["HOME"] = os.getcwd()
            os.mkdir("old"), os.mkdir("new"), os.symlink("old", "current")
            quorlite.redirect("~/a.db", URL)
            quorlite.redirect("current/b.db", URL)
            os.remove("current"), os.symlink("new", "current")
            for number, name in enumerate(["a.db", "current/b.db"]):
                db = sqlite3.connect(name, isolation_level=None)
                db.execute("INSERT INTO t VALUES (?)", [number])
        """)
        self.assertEqual(self.committed(), [0, 1])
        self.assert_placeholders("a.db", "new/b.db", "old/b.db")

    def test_other_databases_stay_local(self) -> None:
        schema = self.committed("SELECT name FROM sqlite_schema")
        self.run_program("""
            quorlite.redirect("a.db", URL)
            os.mkdir("other")
            for name in ["b.db", "other/a.db", ":memory:", "", "file:a.db?mode=memory"]:
                sqlite3.connect(name, uri=True).execute("CREATE TABLE t (x)")
        """)
        self.assertEqual(self.committed("SELECT name FROM sqlite_schema"), schema)
        files = sorted(str(path.relative_to(self.directory)) for path in self.directory.rglob("*"))
        self.assertEqual(files, ["a.db", "b.db", "other", "other/a.db"])

    def test_a_call_that_cannot_be_redirected_fails(self) -> None:
        errors = self.run_program("""
            from sqlite3 import connect as early
            quorlite.redirect("a.db", URL)
            quorlite.redirect("b.db", URL, password_file="missing")
            for attempt in [
                lambda: early("a.db"),
                lambda: sqlite3.connect("file:a.db?immutable=1", uri=True),
                lambda: sqlite3.connect("a.db", factory=sqlite3.Connection),
                lambda: sqlite3.connect("b.db"),
            ]:
                try:
                    print(attempt())
                except (sqlite3.Error, TypeError) as error:
                    print(error)
        """)
        expected = ["before importing", "immutable", "would open a file", "cannot read missing"]
        self.assertEqual(len(errors), len(expected))
        for error, part in zip(errors, expected):
            self.assertIn(part, error)
        self.assert_placeholders("a.db", "b.db")

    def test_no_other_driver_can_write_to_the_path(self) -> None:
        errors = self.run_program("""
            import apsw
            quorlite.redirect("a.db", URL)
            for db in (apsw.Connection(":memory:"), sqlite3.connect(":memory:")):
                try:
                    db.execute("ATTACH 'a.db' AS a")
                except (apsw.Error, sqlite3.Error) as error:
                    print(error)
            try:
                apsw.Connection("a.db").execute("CREATE TABLE t (x)")
            except apsw.Error as error:
                print(error)
        """)
        self.assertEqual(["not a database" in error for error in errors], [True] * 3)
        self.assert_placeholders("a.db")

    def test_no_file_with_content_is_overwritten(self) -> None:
        with closing(sqlite3.connect(self.directory / "a.db")) as db:
            db.execute("CREATE TABLE t (x)")
        (self.directory / "b.db-wal").write_text("pages")
        (self.directory / "c.db").write_text("a placeholder")
        before = {path: path.read_bytes() for path in self.directory.iterdir()}
        errors = self.run_program("""
            for name in ("a.db", "b.db", "c.db"):
                try:
                    quorlite.redirect(name, URL)
                except sqlite3.OperationalError as error:
                    print(os.path.basename(str(error)))
        """)
        self.assertEqual(errors, ["a.db", "b.db-wal"])
        self.assertEqual({path: path.read_bytes() for path in self.directory.iterdir()}, before)

    def test_a_read_only_connection_writes_nothing(self) -> None:
        self.db.executescript("CREATE TABLE t (x); INSERT INTO t VALUES (1)")
        lines = self.run_program("""
            quorlite.redirect("a.db", URL)
            db = sqlite3.connect("file:a.db?mode=ro", uri=True)
            writes = ["DELETE FROM t", "WITH n AS (SELECT 1) DELETE FROM t", "DROP TABLE t"]
            for sql in [*writes, "PRAGMA user_version = 1", "SELECT 1; DELETE FROM t"]:
                try:
                    db.executescript(sql)
                except sqlite3.OperationalError as error:
                    print(error)
            print(db.execute("SELECT x FROM t").fetchall())
        """)
        self.assertEqual(lines, [*["attempt to write a readonly database"] * 5, "[(1,)]"])

    def test_bad_arguments_fail_at_once(self) -> None:
        self.assertRaises(ValueError, quorlite.redirect, ":memory:", self.node.url)
        self.assertRaisesRegex(ValueError, "path of a file first", quorlite.redirect, self.node.url)
        self.assertRaises(TypeError, quorlite.redirect, "a.db", self.node.url, timeout=1)
        self.assertRaises(quorlite.OperationalError, quorlite.redirect, self.node.url, "a.db")

    def test_huey_passes_a_task_to_another_process(self) -> None:
        start = """
            quorlite.redirect("huey.db", URL)
            from huey import SqliteHuey
            huey = SqliteHuey(filename="huey.db")
            @huey.task()
            def add(a, b):
                return a + b
        """.rstrip(" ")
        indent = " " * 12
        (task_id,) = self.run_program(f"{start}{indent}print(add(1, 2).id)")
        self.assertEqual(self.committed("SELECT count(*) FROM task"), [1])
        self.run_program(f"{start}{indent}huey.execute(huey.dequeue())")
        self.assertEqual(self.run_program(f"{start}{indent}print(huey.result({task_id!r}))"), ["3"])
        self.assert_placeholders("huey.db")

    def test_diskcache_has_one_cache_in_the_cluster_and_one_in_a_file(self) -> None:
        remote, local = self.run_program("""
            quorlite.redirect("shared/cache.db", URL)
            import diskcache
            for directory in ["shared", "local"]:
                with diskcache.Cache(directory, disk_min_file_size=2**30) as cache:
                    cache["a"], cache["large"], cache["gone"] = {"b": 1.5}, bytes(100_000), 0
                    with cache.transact():
                        cache.incr("count", 2)
                        del cache["gone"]
                    print(list(cache), cache["a"], cache["count"], len(cache["large"]))
        """)
        self.assertEqual(remote, local)
        self.assertEqual(
            self.committed("SELECT key FROM Cache ORDER BY 1"), ["a", "count", "large"]
        )
        self.assertEqual(os.listdir(self.directory / "shared"), ["cache.db"])
        self.assertIn("cache.db", os.listdir(self.directory / "local"))
