"""Compares the rows after a revert with the expected rows.

The expected rows result from replaying the application's recorded writes without the mistake.
"""

import json
from collections import Counter, defaultdict
from pathlib import Path

from .application import Intent
from .models import TABLES
from .states import Key, opened, parents_of, read, replay, violations, wrong_totals

CONFLICTS = "conflicts.db"
# The maximum number of example rows printed for each kind in each case.
EXAMPLES_MAX = 3


class Verdict:
    def __init__(self, folder: Path, later: list[Intent], beside: list[Intent]) -> None:
        self.folder = folder
        names = ("old", "wrong", "present", "reverted")
        self.states = [read(folder / f"{name}.db") for name in names]
        self.old, self.wrong, self.present, self.reverted = (state.rows for state in self.states)
        replayed, self.writers = replay(self.wrong, later)
        assert replayed == self.present, "the application's record must explain the database"
        if beside:
            self.present, self.writers = replay(self.wrong, later + beside)
        self.right, self.right_writers = replay(self.old, later + beside)
        # A later insert or delete is kept even if only the mistake made it possible.
        for key in self.present.keys() - self.wrong.keys():
            self.right.setdefault(key, self.present[key])
        inserted = self.writers.keys() - self.old.keys()
        for key in (self.wrong.keys() | inserted) - self.present.keys():
            self.right.pop(key, None)
        self.reasons: dict[Key, str] = {}
        self.listed_entries: set[int] = set()
        if (folder / CONFLICTS).exists():
            with opened(folder / CONFLICTS) as db:
                rows = db.execute("SELECT table_name, key, reason FROM conflicts")
                self.reasons = {(table, *json.loads(key)): why for table, key, why in rows}
                self.listed_entries = {row[0] for row in db.execute("SELECT entry FROM statements")}

    def stored_key(self, key: Key) -> Key:
        return next((state.keys[key] for state in self.states if key in state.keys), key)

    def is_listed(self, key: Key) -> bool:
        return self.stored_key(key) in self.reasons

    def is_right(self, key: Key) -> bool:
        return self.reverted.get(key) == self.right.get(key)

    def has_lost_a_write(self, key: Key) -> bool:
        if key not in self.writers:
            return False
        now, present, right = self.reverted.get(key), self.present.get(key), self.right.get(key)
        if not present:
            return bool(now) and not right
        if not now:
            is_edited = any(intent.entry is None for intent in self.writers[key])
            return bool(right) or (is_edited and not self.is_listed(key))
        return any(now[name] not in (present[name], (right or present)[name]) for name in now)

    def awaits_listed_statements(self, key: Key) -> bool:
        """Whether the row lacks only the effects of bulk statements listed in the conflict file."""
        got = self.writers.get(key, [])
        missed = [it for it in self.right_writers.get(key, []) if it.entry and it not in got]
        if key not in self.reverted or not missed:
            return False
        # Bulk statements read no other rows, but the row needs its parents.
        family = {key}
        for _ in TABLES:
            family |= {it for child in family for it in parents_of(child, self.reverted[child])}
            family &= self.reverted.keys()
        listed = [intent for intent in missed if intent.entry in self.listed_entries]
        repeated, _ = replay({it: self.reverted[it] for it in family}, listed)
        return repeated.get(key) == self.right.get(key)

    def blocked(self) -> set[Key]:
        """Returns the mistake's rows that a constraint prevents from being restored or deleted."""
        newer = self.present.keys() - self.wrong.keys()
        taken = {self.stored_key(key) for key in newer}
        emails = {row["email"] for row in self.present.values() if "email" in row}
        needed = {parent for key in newer for parent in parents_of(key, self.present[key])}
        blocked = needed - self.old.keys()
        available = set(self.present)
        for key, row in self.old.items():
            if key not in self.wrong:
                is_taken = self.stored_key(key) in taken or row.get("email") in emails
                (blocked if is_taken or parents_of(key, row) - available else available).add(key)
        return blocked

    def describe(self, key: Key) -> str:
        names = ("old", "wrong", "present", "reverted", "right")
        rows = [
            it.get(key) for it in (self.old, self.wrong, self.present, self.reverted, self.right)
        ]
        found = [row for row in rows if row]
        columns = [name for name in found[0] if len({row[name] for row in found}) > 1]
        shown = [({c: row[c] for c in columns} or "exists") if row else "none" for row in rows]
        values = ", ".join(f"{name} {row}" for name, row in zip(names, shown, strict=True))
        intents = self.right_writers.get(key) or self.writers.get(key, [])
        reason = self.reasons.get(self.stored_key(key), "not in the file")
        lines = [f"{self.stored_key(key)}: {values}; {reason}"]
        return "\n    meant: ".join(lines + [intent.sql for intent in intents[-EXAMPLES_MAX:]])

    def count(self, *, is_reverted: bool) -> tuple[Counter[str], list[str]]:
        """Returns the counts of __main__'s legend, and examples."""
        found: dict[str, list[Key]] = defaultdict(list)
        blocked = self.blocked()
        for key in self.old | self.wrong | self.present | self.reverted | self.right:
            is_right = self.is_right(key)
            if self.has_lost_a_write(key) and not self.awaits_listed_statements(key):
                found["lost"].append(key)
            elif not is_reverted:
                if self.reverted.get(key) != self.present.get(key):
                    found["wrong"].append(key)
            elif not is_right and not self.is_listed(key):
                found["to repeat" if self.awaits_listed_statements(key) else "wrong"].append(key)
            is_touched = key in self.writers or key in self.right_writers
            if self.old.get(key) != self.wrong.get(key) and not is_touched:
                for group in ["untouched"] if key in blocked else ["untouched", "free"]:
                    found[f"{group} {'back' if is_right else 'not back'}"].append(key)
        broken = violations(self.folder / "reverted.db", self.folder / "old.db")
        totals = wrong_totals(self.folder / "reverted.db")
        found["totals"] = sorted(totals & self.reasons.keys())
        if silent := sorted(totals - self.reasons.keys()):
            broken.append(
                f"{len(silent)} wrong totals are not in the file: {silent[:EXAMPLES_MAX]}"
            )
        counts = Counter({name: len(keys) for name, keys in found.items()})
        counts.update({"broken": len(broken), "in file": len(self.reasons)})
        kinds = ["wrong", "lost"] + (["free not back"] if is_reverted else [])
        return counts, broken + [
            f"{kind}: {self.describe(key)}" for kind in kinds for key in found[kind][:EXAMPLES_MAX]
        ]
