"""Tests recovery from mistakes in a table whose triggers maintain a sum in another table."""

import sqlite3
from contextlib import closing

from .acts import make_mistake
from .hardware import Box
from .journal import Fault, Kind, UnknownOutcome, attempts
from .steps import step
from .world import World

DROP = "DROP TABLE IF EXISTS payments; DROP TABLE IF EXISTS accounts"
# The application runs this at each start.
SCHEMA = """
    CREATE TABLE IF NOT EXISTS accounts (id INTEGER PRIMARY KEY, balance DEFAULT 0);
    CREATE TABLE IF NOT EXISTS payments (id INTEGER PRIMARY KEY, account, cents);
    CREATE TRIGGER IF NOT EXISTS paid AFTER INSERT ON payments BEGIN
        UPDATE accounts SET balance = balance + new.cents WHERE id = new.account; END;
    CREATE TRIGGER IF NOT EXISTS cancelled AFTER DELETE ON payments BEGIN
        UPDATE accounts SET balance = balance - old.cents WHERE id = old.account; END;
    CREATE TRIGGER IF NOT EXISTS closed AFTER DELETE ON accounts BEGIN
        DELETE FROM payments WHERE account = old.id; END
"""
ROWS = """
    INSERT INTO accounts (id) VALUES (1), (2);
    INSERT INTO payments VALUES (1, 1, 100), (2, 1, 20), (3, 2, 3)
"""
LATER = "INSERT OR IGNORE INTO payments VALUES (4, 2, 4000)"
ALL_ROWS = "SELECT id, balance, 'sum' FROM accounts UNION ALL SELECT * FROM payments"
MISTAKES = (
    "DELETE FROM payments WHERE account = 1",
    "DELETE FROM accounts",
    "DROP TABLE payments",
)
WAYS_BACK = (
    "revert {entry}",
    "restore sums.db --table payments",
    "restore sums.db --table payments --only-missing",
    "restore sums.db --table accounts --table payments",
    "restore sums.db --table accounts --table payments --only-missing",
)


def read(box: Box, level: str) -> list[str]:
    return box.insist(f'quorlite query --level {level} -f list "{ALL_ROWS}"').out.splitlines()


def plain_rows(later: str = "") -> list[str]:
    """Returns what plain SQLite has without the mistake."""
    with closing(sqlite3.connect(":memory:")) as db:
        db.executescript(f"{SCHEMA}; {ROWS}; {later}")
        return ["|".join(map(str, row)) for row in db.execute(ALL_ROWS)]


@step(weight=2)
def mistake_beside_triggers(world: World) -> None:
    """Undoing the mistake must restore the old rows and sums on each member."""
    box, mistake = world.any_box(), world.dice.choice(MISTAKES)
    box.insist(f'quorlite execute --transaction "{DROP}; {SCHEMA}; {ROWS}"')
    box.insist("rm -f sums.db*; quorlite backup -o sums.db")
    entry = make_mistake(world, box, mistake)
    box.insist(f'quorlite execute "{SCHEMA}"')
    ways = [way for way in WAYS_BACK if "revert" in way or "accounts" in way]
    way = world.dice.choice(ways if "accounts" in mistake else WAYS_BACK)
    command = f"quorlite {way.format(entry=entry)} --yes"
    wrong = read(box, "strong")
    for _ in attempts(Kind.OTHER, f"the cluster does not become ready for: {command}"):
        if not (outcome := box.run(command)).is_early:
            break
    if outcome.is_unknown:
        raise UnknownOutcome(command)
    if not outcome.ok:
        # No trigger fires, so a sum can stay right only if both tables are restored.
        if outcome.status != 1 or read(box, "strong") != wrong:
            raise Fault(Kind.WRONG_RESTORE, f"`{command}` has failed: {outcome.err}")
        if "revert" in way and "DROP" not in mistake:
            raise Fault(Kind.OTHER, f"`{command}` is refused: {outcome.err}")
        command = "quorlite restore sums.db --table accounts --table payments --yes"
        box.must(command)
    if (rows := read(box, "strong")) != plain_rows():
        raise Fault(Kind.WRONG_RESTORE, f"`{command}` leaves:\n{rows}")
    box.insist(f'quorlite execute "{LATER}"')
    for _ in attempts(Kind.WRONG_RESTORE, f"after `{command}`, a payment gives other sums"):
        if all(read(member, "none") == plain_rows(LATER) for member in world.members):
            break
    box.insist(f'quorlite execute "{DROP}"')
