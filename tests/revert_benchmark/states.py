"""Reads backups with plain SQLite, and replays the application's recorded writes on them.

All ids are replaced by stamps (unique creation numbers), so that a row that reuses another row's id
counts as a different row, and a child attached to the wrong parent counts as incorrect.
"""

import sqlite3
from collections import defaultdict
from contextlib import closing, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from sqlalchemy.dialects import sqlite
from sqlalchemy.schema import CreateIndex, CreateTable

from .application import Intent
from .models import PARENTS, TABLES, WRONG_TOTALS

# A table, and the values of its primary key.
Key = tuple[Any, ...]
Row = dict[str, Any]
Rows = dict[Key, Row]
KEY_COLUMNS = {name: table.primary_key.columns.keys() for name, table in TABLES.items()}


@dataclass
class State:
    rows: Rows = field(default_factory=dict)
    # The key that each row has in the database itself.
    keys: dict[Key, Key] = field(default_factory=dict)
    doubles: list[Key] = field(default_factory=list)


def key_of(table: str, row: Row) -> Key:
    return (table, *(row[column] for column in KEY_COLUMNS[table]))


def parents_of(key: Key, row: Row) -> set[Key]:
    return {(parent, row[column]) for column, parent in PARENTS[key[0]].items()}


def opened(file: Path) -> closing[sqlite3.Connection]:
    return closing(sqlite3.connect(f"{file.as_uri()}?mode=ro", uri=True))


def read(file: Path) -> State:
    with opened(file) as db:
        return state_of(db)


def state_of(db: sqlite3.Connection) -> State:
    db.row_factory = sqlite3.Row
    state = State()
    stamps: dict[Key, int] = {}
    for table in TABLES:
        for found in db.execute(f"SELECT * FROM {table}"):
            row = dict(found)
            stored = key_of(table, row)
            if "id" in row:
                row["id"] = stamps[stored] = row["created"]
            # The correct total depends on which lines were recovered, so `wrong_totals` checks it.
            if "total" in row:
                row["total"] = 0
            for column, parent in PARENTS[table].items():
                row[column] = stamps.get((parent, row[column]))
            if (key := key_of(table, row)) in state.rows:
                state.doubles.append(stored)
            state.rows[key], state.keys[key] = row, stored
    return state


def replay(rows: Rows, record: list[Intent]) -> tuple[Rows, dict[Key, list[Intent]]]:
    """Returns the resulting rows and the writes to each. Skips writes that violate a constraint."""
    writers: dict[Key, list[Intent]] = defaultdict(list)
    written: list[Key] = []
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as db:
        for table in TABLES.values():
            db.execute(str(CreateTable(table).compile(dialect=sqlite.dialect())))
            for index in table.indexes:
                db.execute(str(CreateIndex(index)))
        for (name, *_), row in rows.items():
            db.execute(f"INSERT INTO {name} VALUES (:{', :'.join(row)})", row)
        db.execute("PRAGMA foreign_keys = ON")
        db.create_function("note", -1, lambda *key: written.append(key))
        for name, columns in KEY_COLUMNS.items():
            for event, side in (("INSERT", "new"), ("UPDATE", "new"), ("DELETE", "old")):
                values = ", ".join(f"{side}.{column}" for column in columns)
                db.execute(
                    f"CREATE TEMP TRIGGER {name}_{event} AFTER {event} ON {name}"
                    f" BEGIN SELECT note('{name}', {values}); END"
                )
        for intent in record:
            written.clear()
            with suppress(sqlite3.IntegrityError):
                db.execute(intent.sql)
                for key in written:
                    writers[key].append(intent)
        return state_of(db).rows, dict(writers)


def wrong_totals(file: Path) -> set[Key]:
    with opened(file) as db:
        return set(db.execute(WRONG_TOTALS))


def violations(file: Path, original: Path) -> list[str]:
    schema = "SELECT type, name FROM sqlite_schema WHERE tbl_name NOT LIKE '%quorlite%'"
    with opened(file) as db, opened(original) as first:
        found = {
            "integrity_check": [r for r in db.execute("PRAGMA integrity_check") if r != ("ok",)],
            "foreign_key_check": db.execute("PRAGMA foreign_key_check").fetchall(),
            "changes of the schema": sorted(set(db.execute(schema)) ^ set(first.execute(schema))),
            "rows that are there twice": state_of(db).doubles,
        }
    return [f"{name}: {len(rows)}, such as {rows[:3]}" for name, rows in found.items() if rows]
