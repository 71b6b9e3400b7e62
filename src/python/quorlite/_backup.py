"""Downloads a backup of the database, and verifies it with the local SQLite library."""

from __future__ import annotations

import sqlite3
import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from ._errors import UNAVAILABLE, UNKNOWN, Failure
from ._http import Link
from ._nodes import Attempts, Nodes, Unserved


@contextmanager
def verified_copy(nodes: Nodes) -> Iterator[Path]:
    """Yields the path of a temporary file with a verified backup of the committed state."""
    with tempfile.TemporaryDirectory(prefix="quorlite-") as folder:
        path = Path(folder, "backup.db").absolute()
        _download(nodes, path)
        try:
            fault = _fault_of(path)
        except sqlite3.DatabaseError as error:
            fault = str(error)
        if fault:
            raise Failure(
                "SQLITE_CORRUPT",
                f"the backup has failed the check of SQLite {sqlite3.sqlite_version}: {fault}. "
                "To check it with the server's version, run: quorlite backup",
            ).exception()
        yield path


def open_copy(path: Path) -> closing[sqlite3.Connection]:
    # Open read-only, so that the integrity check does not report CHECK violations as corruption.
    return closing(sqlite3.connect(f"{path.as_uri()}?mode=ro", uri=True))


def _download(nodes: Nodes, path: Path) -> None:
    def save(link: Link) -> None:
        with path.open("wb") as file:
            file.writelines(link.body())

    attempts = Attempts(nodes)
    while True:
        try:
            return nodes.call("db/backup?fmt=delete", b"", save, may_commit=False)
        except Unserved as unserved:
            code = UNAVAILABLE if unserved.failure.code == UNKNOWN else unserved.failure.code
            if code != UNAVAILABLE or not attempts.wait_for_next(nodes.failover_seconds):
                message = f"cannot download a backup to {path.parent}: {unserved}"
                raise Failure(code, message).exception() from None


def _fault_of(path: Path) -> str | None:
    with open_copy(path) as copy:
        pages, page_size, verdict = (
            copy.execute(f"PRAGMA {pragma}").fetchone()[0]
            for pragma in ("page_count", "page_size", "integrity_check(1)")
        )
    if not pages or pages * page_size != path.stat().st_size:
        return "its length differs from that in its header"
    return None if verdict == "ok" else str(verdict)
