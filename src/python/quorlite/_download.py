"""Receives the rest of a large result while the program reads its beginning.

The server disconnects a reader that is idle or that keeps the WAL from shrinking. A background
thread therefore receives the rows as fast as they arrive, and buffers unread rows in a temporary
file.
"""

from __future__ import annotations

import os
import sys
import tempfile
import threading
import zlib
from collections import deque
from collections.abc import Iterator
from contextlib import closing, suppress

from ._errors import INTERRUPTED, UNAVAILABLE, Failure
from ._http import Link
from ._progress import INTERVAL_SECONDS, Progress

# The compressed rows that may wait in memory before the file is made.
_MEMORY_BYTES_MAX = 1 << 20


class Download:
    """A queue of blocks with one writer and one reader. Its owner must call `end`."""

    def __init__(self, link: Link, blocks: Iterator[bytes]) -> None:
        # The reader calls the progress handler from now on, so that it stays in one thread.
        self.progress = Progress()
        link.on_wait = None
        self._link = link
        self._process = os.getpid()
        self._changed = threading.Condition()
        # Without a buffer, a child process has nothing to flush into the shared file.
        self._file = tempfile.SpooledTemporaryFile(_MEMORY_BYTES_MAX, buffering=0)  # noqa: SIM115
        # The offset and the size of each waiting block.
        self._waiting: deque[tuple[int, int]] = deque()
        # The error raised when the reader requests more blocks than were received.
        self._failure: Failure | None = None
        name = "quorlite-rows"
        try:
            threading.Thread(target=self._receive, args=(blocks,), name=name, daemon=True).start()
        except RuntimeError:
            # Python starts no thread while it exits.
            self._receive(blocks)

    def take(self) -> bytes:
        """Waits for the next block. The last block contains the end marker of the result."""
        if self._process != os.getpid():
            raise cut("its rows belong to the parent process").exception()
        while True:
            if self.progress.says_stop():
                self.end(INTERRUPTED)
            with self._changed:
                if self._waiting:
                    offset, size = self._waiting.popleft()
                    self._file.seek(offset)
                    return zlib.decompress(self._file.read(size))
                if self._failure:
                    raise self._failure.exception()
                self._changed.wait(INTERVAL_SECONDS if self.progress.handler else None)

    def end(self, failure: Failure) -> None:
        """Discards unread rows and stops the query. Later reads raise `failure`."""
        # In both cases the receiving thread no longer exists, and may have held the lock.
        if self._process != os.getpid() or sys.is_finalizing():
            return
        with self._changed:
            if not self._failure:
                self._link.abort()
            self._failure = failure
            self._waiting.clear()
            with suppress(OSError):
                self._file.close()
            self._changed.notify_all()

    def _receive(self, blocks: Iterator[bytes]) -> None:
        why = "its end is missing"
        with closing(self._link):
            try:
                for block in blocks:
                    self._put(zlib.compress(block, 1))
            except Exception as error:
                why = str(error) or type(error).__name__
            with self._changed:
                self._failure = self._failure or cut(why)
                self._changed.notify_all()

    def _put(self, packed: bytes) -> None:
        with self._changed:
            offset = sum(self._waiting[-1]) if self._waiting else 0
            self._file.seek(offset)
            if self._file.write(packed) != len(packed):
                raise OSError(f"{tempfile.gettempdir()} has no free space for its rows")
            self._waiting.append((offset, len(packed)))
            self._changed.notify_all()


def cut(why: str) -> Failure:
    return Failure(UNAVAILABLE, f"the result is incomplete: {why}. Run the query again")
