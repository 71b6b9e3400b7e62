"""Runs a revert and, if Quorlite refuses it, the command that the refusal suggests."""

import json
import re
import sqlite3
from contextlib import closing

from . import advice
from .hardware import Box
from .journal import Fault, Kind, Outcome, UnknownOutcome, attempts

FILE = re.compile(r"--conflicts[ =](\S+)")


def offer(refusal: Outcome) -> str | None:
    offers = [command for command in advice.commands(refusal.err) if FILE.search(command)]
    if len(offers) > 1:
        raise Fault(Kind.FAILED_ADVICE, f"a refusal offers several commands: {offers}")
    return offers[0] if offers else None


def listed_ids(box: Box, command: str) -> list[int]:
    """Returns the rows in the command's file of conflicts, and removes that file."""
    if not (name := FILE.search(command)):
        return []
    file = box.path(f"owner/{name[1]}")
    with closing(sqlite3.connect(f"file:{file}?immutable=1", uri=True)) as db:
        ids = [json.loads(key)[0] for (key,) in db.execute("SELECT key FROM conflicts")]
    file.unlink()
    return ids


def finish(box: Box, command: str, doubtful: list[int]) -> None:
    """Requires that the first command works, or the second. Only `doubtful` rows may be left."""
    for _ in attempts(Kind.OTHER, f"the cluster does not become ready for: {command}"):
        if not (outcome := box.run(command)).is_early:
            break
    if outcome.is_unknown:
        raise UnknownOutcome(command)
    if not outcome.ok:
        if not (second := offer(outcome)):
            raise Fault(Kind.FAILED_ADVICE, f"`{command}` offers no way out: {outcome.err}")
        outcome = box.must(second, kind=Kind.FAILED_ADVICE)
    require_listed(box, outcome.command, doubtful)


def require_listed(box: Box, command: str, doubtful: list[int]) -> None:
    if (listed := listed_ids(box, command)) != doubtful:
        raise Fault(Kind.WRONG_RESTORE, f"the conflicts are {listed[:9]}, and not {doubtful}")
