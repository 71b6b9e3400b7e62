"""The handler of `set_progress_handler()`, which programs use to limit a statement's time.

SQLite calls the handler after a number of instructions. Those run on the server, so the thread that
waits for the server calls it at a fixed interval instead.
"""

from __future__ import annotations

from typing import Callable

# Stopping a statement needs a new socket, so a shorter interval would not stop it much sooner.
INTERVAL_SECONDS = 0.05


class Progress:
    def __init__(self) -> None:
        self.handler: Callable[[], object] | None = None

    def says_stop(self) -> bool:
        """Calls the handler. As in `sqlite3`, an exception also stops the statement."""
        try:
            return self.handler is not None and bool(self.handler())
        except Exception:
            return True
