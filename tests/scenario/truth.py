"""Tracks the expected rows by running each acknowledged statement on plain SQLite too."""

import sqlite3
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

from .journal import Fault, Kind

# The operator writes the notes, and the logger the readings.
SCHEMA = (
    "CREATE TABLE IF NOT EXISTS notes (id INTEGER PRIMARY KEY, text TEXT)",
    "CREATE TABLE IF NOT EXISTS readings (id INTEGER PRIMARY KEY, text TEXT)",
)
ALL_ROWS = "SELECT 'notes', * FROM notes UNION ALL SELECT 'readings', * FROM readings"

Row = tuple[str, int, str]
Rows = frozenset[Row]


@dataclass(frozen=True)
class State:
    certain: Rows
    # Rows that were sent without an acknowledgement. Each may be there or not.
    unknown: Rows

    def allows(self, rows: Rows) -> bool:
        return self.certain <= rows <= self.certain | self.unknown

    def require(self, rows: Rows, kind: Kind, source: str) -> None:
        if not self.allows(rows):
            missing, extra = sorted(self.certain - rows), sorted(rows - self.certain - self.unknown)
            raise Fault(
                kind,
                f"{source} lacks {len(missing)} of {len(self.certain)} rows {missing[:3]},"
                f" and has {len(extra)} wrong ones {extra[:3]}",
            )


class Truth:
    def __init__(self) -> None:
        self.db = sqlite3.connect(":memory:")
        self.unknown: set[Row] = set()

    def state(self) -> State:
        return State(frozenset(self.db.execute(ALL_ROWS)), frozenset(self.unknown))

    def confirm(self, rows: Rows) -> None:
        """Counts rows as acknowledged, because a strong read has shown them."""
        self.insert(rows & self.unknown)
        self.unknown -= rows

    def go_back(self, state: State) -> None:
        self.db.executescript("DELETE FROM notes; DELETE FROM readings")
        self.insert(state.certain)
        self.unknown = (self.unknown | state.unknown) - state.certain

    def insert(self, rows: Rows) -> None:
        for table, *values in rows:
            self.db.execute(f"INSERT INTO {table} VALUES (?, ?)", values)


def rows_of_file(path: Path, kind: Kind) -> Rows:
    try:
        with closing(sqlite3.connect(f"file:{path}?immutable=1", uri=True)) as db:
            (verdict,) = db.execute("PRAGMA integrity_check").fetchone()
            if verdict != "ok":
                raise sqlite3.DatabaseError(verdict)
            return frozenset(db.execute(ALL_ROWS))
    except sqlite3.Error as error:
        raise Fault(kind, f"SQLite says of {path.name}: {error}") from None


def rows_of_list(text: str) -> Rows:
    lines = (line.split("|") for line in text.splitlines())
    return frozenset((table, int(number), value) for table, number, value in lines)
