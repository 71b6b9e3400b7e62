"""Tests that read-only commands, dry runs and failed commands change nothing, even on an SD card
that is 50 to 95 % full.

The step runs on a separate host. That host has no backup target that could substitute for the undo
log, and no other writer for which undo records could legitimately be deleted.
"""

import json
import re
import shutil
import sqlite3
import time
from contextlib import closing

from . import entrances, reverts
from .hardware import CARD_SIZE
from .journal import Fault, Kind, Outcome, UnknownOutcome
from .setups import STICK
from .steps import step
from .world import World

# The card and its margins are small, so that a few megabytes are a large mistake. The table is
# larger than the undo log's usual 5 % of the card.
SMALL_CARD_SIZE = "64M"
FLAGS = f"-disk-free-min {1 << 20} -disk-reserve {1 << 20}"
ROWS = range(2000, 3000)
ROW_BYTES = 1980
YEAR = 365 * 24 * 3600
LOOKS_PER_LEVEL = 3
PERCENT_FREED = 7

LATER_EDIT = "UPDATE scans SET image = 'later' WHERE id = 1"
# Each mistake, and a later write that conflicts with reverting row 1.
MISTAKES = {
    "DELETE FROM scans": "INSERT INTO scans VALUES (1, 'later')",
    f"UPDATE scans SET image = hex(substr(image, 1, {ROW_BYTES // 2}))": LATER_EDIT,
}
DIGEST = f"""SELECT count(*) || ' ' || total(length(image)) || ' ' ||
    total(id * unicode(substr(image, 1 + id % {ROW_BYTES}))) FROM scans"""
# The sort needs more than the whole card.
LARGE_SORT = """SELECT count(*) FROM (SELECT DISTINCT randomblob(20000) FROM
    (WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 4000) SELECT i FROM n))"""
WARNING = re.compile(r"warning.*\b(past|undo log)\b|X-QUORLITE-PAST-LOST", re.IGNORECASE)
NO_ROOM = re.compile(r"disk|space|room|must be free|error: 507")


class Spare:
    """The host, its expected rows in plain SQLite, and how far back its undo log must reach."""

    def __init__(self, world: World) -> None:
        self.dice, self.counts = world.dice, world.counts
        self.box = box = world.site.new_box()
        box.resize_card(SMALL_CARD_SIZE)
        box.flags = FLAGS
        world.boot(box)
        self.truth = sqlite3.connect(":memory:", isolation_level=None)
        self.truth.execute("CREATE TABLE scans (id INTEGER PRIMARY KEY, image TEXT)")
        self.truth.execute("CREATE TABLE visits (id INTEGER PRIMARY KEY)")
        for _ in range(self.dice.choice(ROWS)):
            image = self.dice.randbytes(ROW_BYTES // 2).hex()
            self.truth.execute("INSERT INTO scans VALUES (NULL, ?)", [image])
        self.original = self.truth.serialize()
        self.old_digest = self.digest()
        box.path("owner/scans.db").write_bytes(self.original)
        box.must("quorlite restore --yes scans.db && rm scans.db")
        self.write("INSERT INTO visits DEFAULT VALUES")
        self.reach = self.oldest_entry()

    def close(self) -> None:
        self.truth.close()
        self.box.discard()

    def digest(self) -> str:
        return str(self.truth.execute(DIGEST).fetchone()[0])

    def oldest_entry(self) -> float:
        entry = self.box.must("quorlite status store.local_past.oldest_entry").out.strip()
        return int(entry) if entry.isdigit() else float("inf")

    def write(self, sql: str) -> None:
        self.box.must(f'quorlite execute "{sql}"')
        self.truth.execute(sql)

    def fill(self, percent: int) -> None:
        """Fills the SD card to `percent` with unrelated files."""
        self.box.path("owner/films").unlink(missing_ok=True)
        usage = shutil.disk_usage(self.box.card)
        self.box.note(f"{usage.used >> 10} KiB are in use, and films fill the card to {percent} %")
        if (size := usage.total * percent // 100 - usage.used) > 0:
            self.box.run(f"fallocate -l {size} films")

    def require_rows(self, kind: Kind, cause: str) -> None:
        found = self.box.must(f'quorlite query -f list "{DIGEST}"').out.strip()
        if found != self.digest():
            raise Fault(kind, f"after {cause}, the rows give {found}, and not {self.digest()}")

    def require_unchanged(self, cause: str) -> None:
        self.require_rows(Kind.SIDE_EFFECT, cause)
        if (oldest := self.oldest_entry()) > self.reach:
            text = f"after {cause}, the past begins at entry {oldest}, and not at {self.reach}"
            raise Fault(Kind.SIDE_EFFECT, text)

    def require_old_rows(self, entry: int) -> None:
        query = f'quorlite query -f list --before {entry} "{DIGEST}"'
        if self.box.must(query, kind=Kind.SIDE_EFFECT).out.strip() != self.old_digest:
            raise Fault(Kind.WRONG_RESTORE, f"the rows before entry {entry} are wrong")

    def attempt(self, command: str) -> Outcome:
        """Runs a command that may be refused for a conflict or for lack of free space."""
        outcome = self.box.run(command)
        if outcome.is_unknown:
            raise UnknownOutcome(command)
        if not outcome.ok:
            self.require_unchanged(f"the failure of `{command}`")
            if NO_ROOM.search(outcome.text):
                self.counts["commands that found no room on a card"] += 1
            elif not reverts.offer(outcome):
                raise Fault(Kind.OTHER, f"`{command}` names no remedy: {outcome.text}")
        return outcome

    def make_mistake(self, sql: str) -> int | None:
        """Returns the mistake's entry, or None after a warning that the undo log omits it."""
        command = self.dice.choice(entrances.write(self.box, sql)).replace("curl ", "curl -i ")
        # The operator frees space gradually, so the write often only just fits.
        for percent in range(self.dice.randint(50, 95), 0, -PERCENT_FREED):
            self.fill(percent)
            if (outcome := self.attempt(command)).ok:
                break
        else:
            raise Fault(Kind.OTHER, f"the empty card has no room for `{command}`")
        self.fill(0)
        self.truth.execute(sql)
        if WARNING.search(outcome.text):
            self.require_rows(Kind.OTHER, "a write with a warning")
            self.counts["large mistakes with a warning"] += 1
            return None
        found = self.box.must(
            "quorlite history --json -n 1 --grep scans", kind=Kind.SIDE_EFFECT
        ).out
        if sql not in found:
            raise Fault(Kind.SIDE_EFFECT, f"without a warning, the history lacks `{sql}`")
        entry = int(json.loads(found)["entry"])
        self.require_old_rows(entry)
        self.counts["large mistakes that the past has kept"] += 1
        # Older undo records may have been deleted to make space for this write.
        self.reach = self.oldest_entry()
        return entry

    def boot_with_wrong_clock(self) -> None:
        for seconds in (self.dice.choice([YEAR // 12, 10 * YEAR, 3600 - int(time.time())]), 0):
            self.box.shut_down()
            self.box.set_clock(seconds)
            self.box.start()
            self.box.insist("quorlite ready --sync --wait 5s")
            self.write("INSERT INTO visits DEFAULT VALUES")
            self.require_unchanged(f"a boot with a clock that is off by {seconds} s")

    def look(self, entry: int) -> None:
        looks = [
            f"quorlite query --before {entry} 'SELECT * FROM scans ORDER BY image' > /dev/null",
            f"quorlite diff before:{entry} live",
            "quorlite history",
            f'quorlite query "{LARGE_SORT}"',
            self.dice.choice(entrances.back_up(self.box, "look.db")),
            "quorlite backup --vacuum -o look.db",
            f"quorlite restore --before {entry} -o look.db",
            f"quorlite restore --before {entry} --dry-run",
            f"quorlite restore --before {entry} --table scans --dry-run",
            f"quorlite revert {entry} --dry-run",
        ]
        for command in self.dice.sample(looks, LOOKS_PER_LEVEL):
            # A read-only command may fail. The client's file is on the SD card too.
            outcome = self.box.run(command)
            if outcome.status == 2:
                raise Fault(Kind.OTHER, outcome.text)
            self.require_unchanged(f"`{command}`")
            self.box.path("owner/look.db").unlink(missing_ok=True)
            self.counts[f"looks on a crowded card that {'worked' if outcome.ok else 'failed'}"] += 1

    def try_to_take_back(self, command: str, doubtful: list[int]) -> bool:
        outcome = self.attempt(command)
        if not outcome.ok and (second := reverts.offer(outcome)):
            outcome = self.attempt(second)
        if outcome.ok:
            reverts.require_listed(self.box, outcome.command, doubtful)
        return outcome.ok


@step(STICK, weight=2)
def crowded_card(world: World) -> None:
    dice = world.dice
    with closing(Spare(world)) as spare:
        mistake = dice.choice(list(MISTAKES))
        if (entry := spare.make_mistake(mistake)) is None:
            return
        remedies = [f"quorlite revert {entry} --yes"]
        doubtful = [1] if dice.random() < 0.5 else []
        if doubtful:
            spare.write(MISTAKES[mistake])
        else:
            scope = "--table scans --assume-unaffected"
            remedies.append(f"quorlite restore --yes --before {entry} {scope}")
        if dice.random() < 0.5:
            spare.boot_with_wrong_clock()
        for percent in (dice.randint(85, 95), dice.randint(50, 84)):
            spare.fill(percent)
            spare.look(entry)
            if spare.try_to_take_back(dice.choice(remedies), doubtful):
                break
        else:
            spare.fill(0)
            spare.box.resize_card(CARD_SIZE)
            reverts.finish(spare.box, remedies[0], doubtful)
        spare.truth.deserialize(spare.original)
        if doubtful:
            spare.truth.execute(LATER_EDIT)
        spare.require_rows(Kind.WRONG_RESTORE, "taking the mistake back")
