"""Records the scenario test's commands and their output, and defines the kinds of failure."""

import time
from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass
from enum import Enum
from pathlib import Path

# The timeout in seconds for any command or condition. Only a failing run reaches it.
PATIENCE = 60
CONFLICTS_REMAIN = 14
# The end of the journal that is printed with a fault. The file has all of it.
RECENT_ENTRIES = 10
ENTRY_CHARACTERS_MAX = 1500


class Kind(Enum):
    NOT_RESTORABLE = "green but not restorable"
    WRONG_RESTORE = "wrong restores"
    FALSE_ALARM = "false alarms"
    FAILED_ADVICE = "advice that failed"
    SIDE_EFFECT = "unasked losses of rows or of the past"
    # A command of the manual has failed, the cluster has stopped, or its rows are wrong.
    OTHER = "other failures"


class Fault(Exception):
    """A violated guarantee. It ends the run on the current cluster."""

    def __init__(self, kind: Kind, text: str) -> None:
        super().__init__(text)
        self.kind = kind


class UnknownOutcome(Exception):
    """An election interrupted an action that cannot be retried, so the run is inconclusive."""


@dataclass(frozen=True)
class Outcome:
    command: str
    status: int
    out: str
    err: str

    @property
    def ok(self) -> bool:
        """Whether the command has done its work. That includes writing a file of conflicts."""
        return self.status in (0, CONFLICTS_REMAIN)

    @property
    def is_early(self) -> bool:
        """Whether the command had no effect because there is no node or no leader yet."""
        return self.status in (3, 4)

    @property
    def is_unknown(self) -> bool:
        return self.status == 6 or "returned error: 503" in self.err

    @property
    def text(self) -> str:
        return self.out + self.err


class Journal:
    def __init__(self, folder: Path) -> None:
        folder.mkdir(parents=True)
        self.folder = folder
        self.recent: deque[str] = deque(maxlen=RECENT_ENTRIES)

    def note(self, text: str) -> None:
        """Adds an entry. A command that is polled gets one for each new answer."""
        entry = text.rstrip()[:ENTRY_CHARACTERS_MAX]
        if entry in list(self.recent)[-2:]:
            return
        self.recent.append(entry)
        with (self.folder / "journal").open("a") as file:
            print(time.strftime("%T", time.gmtime()), text.rstrip(), file=file)


def attempts(kind: Kind, text: str) -> Iterator[None]:
    """Drives a retry loop with growing pauses. Raises `Fault` if the caller never leaves it."""
    deadline, pause = time.monotonic() + PATIENCE, 0.05
    while time.monotonic() < deadline:
        yield
        time.sleep(pause)
        pause = min(pause * 1.5, 5)
    yield
    raise Fault(kind, text)
