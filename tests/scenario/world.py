"""The state of one scenario run (a "world"): a cluster and its backup targets, set up as the guides
describe, and what the operator knows about them.
"""

import shutil
from collections import Counter
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from random import Random

from . import entrances
from .hardware import DATA, Box, Site
from .journal import Kind, attempts
from .routine import Routine
from .setups import DISKLESS, STICK, Setup
from .truth import ALL_ROWS, SCHEMA, Rows, State, Truth, rows_of_list


@dataclass
class Moment:
    """A time just before a check that passed, and the disk that was then the first target."""

    time: str
    state: State
    disk: Path
    # After damage to the target, a restore to this time may fail, but must never yield other rows.
    may_be_lost: bool = False


class World:
    def __init__(self, site: Site, setup: Setup, dice: Random, counts: Counter[str]) -> None:
        self.site, self.setup, self.dice, self.counts = site, setup, dice, counts
        self.truth = Truth()
        self.numbers = count(1)
        self.moments: list[Moment] = []
        self.damaged_files: set[str] = set()
        # The USB disk that each host has used before its present one.
        self.shelf: dict[Box, Path] = {}
        self.ids: dict[Box, str] = {}
        self.has_log = setup != STICK or dice.random() < 0.7
        self.has_flag = setup == DISKLESS or (setup == STICK and dice.random() < 0.3)
        # The vault is a host that is never on the LAN. It has the key, and gets copies of the
        # targets.
        self.vault = Box(site, 254)
        self.recipient = self.vault.must("quorlite keygen -o backup.key").out.strip()
        self.members: list[Box] = []
        self.found_cluster(site.new_target_disk(), is_new=True)
        self.routine = Routine(self.members[0])
        for sql in SCHEMA:
            self.execute(sql)
        self.add_targets()
        self.write()

    def url(self, place: str) -> str:
        return f"file://{place}/db" + ("" if self.has_log else "?log=off")

    def source(self, place: str = "") -> str:
        """Returns the options with which the client reads a target, by default the first."""
        key = " --identity backup.key" if self.setup.is_encrypted else ""
        return f"--from '{self.url(place or self.setup.places[0])}'{key}"

    def plain_restore(self, place: str = "") -> str:
        return f"quorlite restore {self.source(place)}" + ("" if self.has_log else " --newest-copy")

    def add_command(self, place: str) -> str:
        key = f" --recipient {self.recipient}" if self.setup.is_encrypted else ""
        return f"quorlite backups add '{self.url(place)}'{key}"

    def add_targets(self) -> None:
        if not self.has_flag:
            for place in self.setup.places:
                self.any_box().must(self.add_command(place))

    def first_disk(self) -> Path:
        return self.members[0].disks[self.setup.places[0]]

    def equip(self, box: Box, first_disk: Path) -> Box:
        shutil.copy(self.vault.path("owner/backup.key"), box.path("owner"))
        first, *others = self.setup.places
        box.mount(first, first_disk)
        for place in others:
            box.mount(place, self.site.new_target_disk())
        return box

    def found_cluster(self, first_disk: Path, *, is_new: bool = False) -> None:
        box = self.equip(self.site.new_box(), first_disk)
        box.plug_in()
        url = self.url(self.setup.places[0])
        if self.has_flag:
            box.flags = f"-auto-backup '{url}'"
        if self.setup == DISKLESS:
            box.flags += f" -auto-restore '{url}'"
            if is_new:
                box.must(f"touch {self.setup.places[0]}/db/.quorlite-new")
        if self.setup.boxes > 1:
            box.must(f"quorlited init {DATA}")
        self.admit(box)
        while len(self.members) < self.setup.boxes:
            self.join(self.equip(self.site.new_box(), first_disk))

    def join(self, box: Box) -> None:
        box.plug_in()
        token = self.any_box().insist(f"quorlited init {DATA}").out.strip()
        box.insist(f"quorlited join {token} {DATA}")
        self.admit(box)

    def admit(self, box: Box) -> None:
        self.boot(box)
        self.members.append(box)
        self.ids[box] = box.must("quorlite status store.node_id").out.strip()

    def lose(self, box: Box) -> None:
        self.members.remove(box)
        box.discard()

    def boot(self, *boxes: Box) -> None:
        for box in boxes:
            if self.setup == DISKLESS:
                box.erase_data()
            box.start()
        for box in boxes:
            box.insist("quorlite ready --sync --wait 5s")

    def any_box(self) -> Box:
        return self.dice.choice([box for box in self.members if box.node])

    def leader(self) -> Box:
        if len(self.members) == 1:
            return self.members[0]
        asked = next(box for box in self.members if box.node)
        for _ in attempts(Kind.OTHER, "no member leads"):
            answer = asked.run("quorlite leader").out
            if leaders := [box for box in self.members if self.ids[box] in answer]:
                break
        return leaders[0]

    def hand_over(self, successor: Box) -> None:
        box = self.any_box()
        command = self.dice.choice(entrances.step_down(box, self.ids[successor]))
        for _ in attempts(Kind.OTHER, f"{successor.name} does not become the leader"):
            if self.leader() is successor:
                return
            box.run(command)

    def execute(self, sql: str) -> None:
        """Runs a statement until it is acknowledged. A second run of it must change nothing."""
        box = self.any_box()
        box.insist(self.dice.choice(entrances.write(box, sql)))
        self.truth.db.execute(sql)

    def write(self) -> None:
        text = self.dice.randbytes(8).hex()
        self.execute(f"INSERT OR IGNORE INTO notes VALUES ({next(self.numbers)}, '{text}')")

    def write_perhaps(self) -> None:
        """Writes at random, because idle and busy clusters leave different files at targets."""
        if self.dice.random() < 0.5:
            self.write()

    def read(self, box: Box, level: str = "strong") -> Rows:
        box.insist(f'quorlite query --level {level} -f list "{ALL_ROWS}" > rows')
        return rows_of_list(box.path("owner/rows").read_text())

    def expect(self, *states: State) -> None:
        """Requires that the cluster was restored to one of `states`, which becomes the truth."""
        rows = self.read(self.any_box())
        for state in states:
            self.truth.go_back(state)
            if self.truth.state().allows(rows):
                return
        self.truth.state().require(rows, Kind.WRONG_RESTORE, "the restored cluster")

    def run_routine(self) -> None:
        if self.routine.box not in self.members:
            self.routine = Routine(self.any_box())
        self.counts["advised commands run"] += self.routine.read_mail()
        self.routine.keep_up()
        if self.dice.random() < 0.3:
            self.routine.run_cron()
        if self.dice.random() < 0.5:
            number = next(self.numbers)
            self.truth.unknown.add(("readings", number, "warm"))
            self.routine.send("logger", f"{number},warm")
