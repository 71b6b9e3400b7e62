"""One benchmark case: a mistaken statement, the application's later writes, and the revert."""

import json
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import astuple, dataclass
from pathlib import Path
from random import Random

from sqlalchemy.exc import SQLAlchemyError

from . import models
from .application import ALL_WRITES, BESIDE_A_REVERT, Application, Intent
from .node import Node, running
from .verdict import CONFLICTS, Verdict

RECORD = "record.json"
# The disk reserve would take up most of a data directory that is kept after the run.
FLAGS = ("-disk-reserve", "0")
# No write uses more stamps than this, with the attempts that had nothing to do.
STAMPS_PER_WRITE = 100
CONFLICTS_REMAIN = 14
REFUSAL_LINES_MAX = 4


@dataclass(frozen=True)
class Case:
    later: int
    saves: str
    mistake: str
    seed: int

    def __str__(self) -> str:
        return f"{self.mistake}-{self.later}-{self.saves}-seed{self.seed}"

    def prepare(self, programs: Path, folder: Path) -> None:
        """Leaves a stopped node, its backups and the application's record in `folder`."""
        dice = Random(str(self))
        models.create(folder / "first.db", dice)
        with running(programs, folder, *FLAGS) as node:
            node.must("restore", "--yes", "first.db")
            node.must("backup", "-o", "old.db")
            node.must("execute", models.MISTAKES[self.mistake])
            entry = node.newest_entry()
            shop = Application(node, dice, models.LATER_STAMP, saves_all=self.saves == "all")
            with closing(shop):
                shop.create_missing_tables()
                node.must("backup", "-o", "wrong.db")
                for _ in range(self.later):
                    shop.write(ALL_WRITES)
            node.must("backup", "-o", "present.db")
        record = {"entry": entry, "intents": [astuple(intent) for intent in shop.record]}
        (folder / RECORD).write_text(json.dumps(record))

    def judge(
        self, programs: Path, folder: Path, writes_max: int
    ) -> tuple[Counter[str], list[str]]:
        record = json.loads((folder / RECORD).read_text())
        counts = Counter(cases=1)
        failures = []
        with running(programs, folder, *FLAGS) as node, ThreadPoolExecutor() as pool:
            # A save of all columns would itself write back what it has read before the revert.
            first_stamp = models.LATER_STAMP + STAMPS_PER_WRITE * self.later
            shop = Application(node, Random(f"{self} beside"), first_stamp, saves_all=False)
            with closing(shop):
                reverting = pool.submit(revert, node, record["entry"])
                while counts["beside"] < writes_max and not reverting.done():
                    counts["beside"] += 1
                    try:
                        shop.write(BESIDE_A_REVERT)
                    # The revert may have removed the row. The driver raises ValueError.
                    except (SQLAlchemyError, ValueError) as error:
                        failures.append(f"a write beside the revert has failed: {error}")
            ending, notes = reverting.result()
            node.must("backup", "-o", "reverted.db")
        verdict = Verdict(folder, [Intent(*intent) for intent in record["intents"]], shop.record)
        rows, examples = verdict.count(is_reverted=ending != "dead ends")
        return counts + rows + Counter([ending]), notes + failures[:1] + examples


def revert(node: Node, entry: int) -> tuple[str, list[str]]:
    """Runs the revert. Returns its outcome, and either its duration or the refusal messages."""
    refusals = []
    for ending, options in (("at once", []), ("with file", ["--conflicts", CONFLICTS])):
        start = time.monotonic()
        done = node.run("revert", entry, "--yes", *options)
        with (node.folder / "revert.log").open("a") as log:
            log.write(done.stdout)
        if done.returncode in (0, CONFLICTS_REMAIN):
            return ending, [f"entry {entry}, reverted in {time.monotonic() - start:.1f} s"]
        refusal = done.stdout[max(done.stdout.find("quorlite: "), 0) :]
        refusals += f"status {done.returncode}: {refusal}".splitlines()[:REFUSAL_LINES_MAX]
    return "dead ends", [line for line in refusals if line]
