"""Foreign keys on a node with `-fk`, and the migrations of Alembic and Django."""

from __future__ import annotations

import io
import sqlite3
import subprocess
import sys
import tempfile
import unittest
from contextlib import closing, redirect_stdout
from pathlib import Path
from typing import Any, Callable

import sqlalchemy as sa
from alembic import command, op
from alembic.config import Config
from sqlalchemy.dialects import registry

import quorlite
from support import DEADLINE_SECONDS, PATIENT, PATIENT_DRIVER, Cluster

registry.register("sqlite.quorlite", "quorlite.sqlalchemy", "QuorliteDialect")

FAMILY = """CREATE TABLE parent (id INTEGER PRIMARY KEY, old TEXT);
    CREATE TABLE child (id INTEGER PRIMARY KEY, parent_id REFERENCES parent ON DELETE CASCADE);
    INSERT INTO parent VALUES (1, 'a'); INSERT INTO child VALUES (1, 1)"""
ORPHAN = "INSERT INTO child VALUES (2, 9)"

REVISION = """
from alembic import context
revision, down_revision = "{number}", {previous!r}
def upgrade():
    context.config.attributes["steps"][{number}]()
"""

DJANGO = """
import sys, django
from django.conf import settings
from django.db import IntegrityError, connection, models
settings.configure(DATABASES={"default": {"ENGINE": "quorlite.django", "NAME": sys.argv[1]}})
django.setup()
class Parent(models.Model):
    id, old = models.AutoField(primary_key=True), models.TextField(null=True)
    class Meta:
        app_label, db_table = "app", "parent"
new = models.CharField(max_length=9)
new.set_attributes_from_name("old")
with connection.schema_editor() as editor:
    editor.alter_field(Parent, Parent._meta.get_field("old"), new)
try:
    connection.cursor().execute(sys.argv[2])
except IntegrityError as error:
    print(error)
"""


def rebuild_parent() -> None:
    with op.batch_alter_table("parent", recreate="always") as batch:
        batch.drop_column("old")


def create_table() -> None:
    op.create_table("new", sa.Column("x", sa.Integer))


class MigrationTest(unittest.TestCase):
    def setUp(self) -> None:
        self.node = Cluster(flags=[*PATIENT, "-fk"]).__enter__()
        self.addCleanup(self.node.__exit__)
        self.db = self.node.connect()
        self.addCleanup(self.db.close)
        self.db.executescript(FAMILY)
        self.url = f"sqlite+quorlite://{self.node.addresses[0]}?failover_timeout={DEADLINE_SECONDS}"

    def column(self, sql: str) -> list[Any]:
        return [row[0] for row in self.db.execute(sql)]

    def assert_parent(self, *types: str) -> None:
        """Asserts the types of the parent's columns, and that the child row still exists."""
        self.assertEqual(self.column("SELECT type FROM pragma_table_info('parent')"), [*types])
        self.assertEqual(self.column("SELECT id FROM child"), [1])


class Keys(MigrationTest):
    def test_a_connection_starts_with_the_setting_of_the_cluster(self) -> None:
        with closing(self.node.connect()) as other:
            other.executescript(f"PRAGMA foreign_keys = OFF; {ORPHAN}; DELETE FROM child")
        self.assertRaises(sqlite3.IntegrityError, self.db.execute, ORPHAN)
        self.db.rollback()
        with sa.create_engine(self.url, poolclass=sa.NullPool).connect() as connection:
            self.assertRaises(sa.exc.IntegrityError, connection.exec_driver_sql, ORPHAN)

    def test_a_migration_of_django_keeps_the_child_rows(self) -> None:
        program = f"import quorlite\n{PATIENT_DRIVER}{DJANGO}"
        output = subprocess.check_output([sys.executable, "-c", program, self.node.url, ORPHAN])
        self.assertEqual(output, b"FOREIGN KEY constraint failed\n")
        self.assert_parent("INTEGER", "varchar(9)")


class Alembic(MigrationTest):
    template = "generic"

    def upgrade(self, *steps: Callable[[], object]) -> None:
        """Runs each step as a migration, with the `env.py` that `alembic init` writes."""
        with tempfile.TemporaryDirectory() as directory:
            with redirect_stdout(io.StringIO()):
                command.init(Config(f"{directory}/alembic.ini"), f"{directory}/env", self.template)
            for number in range(len(steps)):
                text = REVISION.format(number=number, previous=str(number - 1) if number else None)
                Path(directory, "env", "versions", f"{number}.py").write_text(text)
            config = Config(attributes={"steps": steps})
            config.set_main_option("script_location", f"{directory}/env")
            config.set_main_option("sqlalchemy.url", self.url)
            command.upgrade(config, "head")

    def test_batch_mode_keeps_the_child_rows(self) -> None:
        self.upgrade(rebuild_parent)
        self.assert_parent("INTEGER")

    def test_a_failover_leaves_nothing_of_a_migration(self) -> None:
        def migrate(midway: Callable[[], None]) -> None:
            op.get_bind().exec_driver_sql("ALTER TABLE child ADD COLUMN x")
            op.create_index("i", "child", ["x"])
            midway()
            rebuild_parent()

        with self.assertRaises(sa.exc.OperationalError) as raised:
            self.upgrade(create_table, lambda: migrate(self.node.kill_leader))
        self.assertIsInstance(raised.exception.orig, quorlite.TransactionLost)
        self.assertEqual(self.column("SELECT * FROM alembic_version"), ["0"])
        self.assertEqual(self.db.execute("SELECT * FROM child").fetchall(), [(1, 1)])
        self.upgrade(create_table, lambda: migrate(lambda: None))
        self.assertEqual(self.column("SELECT * FROM alembic_version"), ["1"])
        self.assert_parent("INTEGER")

    def test_pragmas_and_vacuum_work_where_they_do_with_a_file(self) -> None:
        def delete_without_keys() -> None:
            op.execute("PRAGMA foreign_keys = OFF")
            op.execute("DELETE FROM parent")

        def turn_keys_on() -> None:
            op.execute("VACUUM")
            create_table()
            op.execute("PRAGMA foreign_keys = ON")

        with self.assertRaises(sa.exc.IntegrityError):
            self.upgrade(delete_without_keys, turn_keys_on, lambda: op.execute(ORPHAN))
        self.assertEqual(self.column("SELECT * FROM alembic_version"), ["1"])
        self.assertEqual(self.column("SELECT id FROM child"), [1])

    def test_no_write_follows_a_pragma_that_the_transaction_has_disabled(self) -> None:
        def migrate() -> None:
            create_table()
            op.execute("PRAGMA foreign_keys = OFF")
            op.execute("DELETE FROM parent")

        self.assertRaisesRegex(Exception, "start of the migration", self.upgrade, migrate)
        self.assert_parent("INTEGER", "TEXT")

    def test_an_autocommit_block_has_no_transaction(self) -> None:
        def migrate() -> None:
            rebuild_parent()
            with op.get_context().autocommit_block():
                create_table()
                self.assertEqual(self.column("SELECT * FROM new"), [])

        self.upgrade(migrate)
        self.assertEqual(self.column("SELECT * FROM alembic_version"), ["0"])


class AsyncAlembic(Alembic):
    template = "async"
