"""The check that runs after each step of the scenario test.

If Quorlite raises no alarm ("green"), every backup target must be restorable. If it raises an alarm
("red"), something must really be wrong, and the commands that it advises must fix the problem.
"""

import json
import re
import shutil
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path

from . import advice
from .hardware import Box
from .journal import PATIENCE, Fault, Kind, Outcome, attempts
from .truth import Rows, State, rows_of_file
from .world import Moment, World

GREEN = "checks that were green and restored"


@dataclass(frozen=True)
class Alarm:
    text: str
    fix: str = ""


def check(world: World, cause: str | None = None) -> None:
    """Requires a green check. Without a `cause`, it must be green without operator action."""
    box = world.any_box()
    followed: set[tuple[str, str]] = set()
    alarms: list[Alarm] = []
    try:
        for _ in attempts(Kind.FALSE_ALARM, ""):
            earlier, time = alarms, datetime.now(UTC).isoformat(timespec="milliseconds")
            before = world.truth.state()
            if not (alarms := look(world, box)):
                break
            # A node may detect damage long after it occurred.
            if any(name in alarm.text for alarm in alarms for name in world.damaged_files):
                cause = cause or "damage to a file"
            if cause and (failed := follow(world, box, alarms, followed)):
                raise Fault(Kind.FAILED_ADVICE, f"{failed.command}: {failed.text}")
    except Fault as fault:
        if fault.kind != Kind.FALSE_ALARM:
            raise
        if cause:
            raise Fault(Kind.FAILED_ADVICE, f"still red after {cause}: {alarms[-1].text}") from None
        raise Fault(Kind.FALSE_ALARM, alarms[-1].text) from None
    world.moments.append(Moment(time, before, world.first_disk()))
    if earlier:
        ending = "after their advice" if followed else "by themselves"
        world.counts[f"alarms that ended {ending}"] += 1
        box.note(f"an alarm has ended {ending}: {earlier[-1].text}")


def check_in_trouble(world: World) -> None:
    """Allows an alarm, because something is wrong. Green must still mean restorable."""
    box, is_hasty = world.any_box(), world.dice.random() < 0.5
    if not (alarms := look(world, box)):
        return
    world.counts["checks that were red during a mishap"] += 1
    # Advice may fail while the cause lasts, but it must not turn the check green wrongly.
    if is_hasty:
        follow(world, box, alarms, set())
        look(world, box)


def look(world: World, box: Box) -> list[Alarm]:
    """Runs `sync` and `doctor`. If both are green, it restores each target."""
    rows = world.read(box)
    world.truth.state().require(rows, Kind.OTHER, "the live cluster")
    world.truth.confirm(rows)
    # If the hosts do not share disks, only the leader's is guaranteed to be up to date.
    has_own_disks = len(world.setup.places) > 1
    holder = world.leader() if has_own_disks else box
    sync = box.run(f"quorlite backups sync --timeout {PATIENCE}s")
    alarms = ([] if sync.ok else [Alarm(sync.text.strip())]) + ask_doctor(world, box)
    if alarms:
        return alarms
    if has_own_disks and world.leader() is not holder:
        return [Alarm("the leader has changed during the check")]
    for place in world.setup.places:
        copy_to_vault(world, holder.disks[place], place)
        require_restorable(world, place, world.truth.state())
    require_equal_members(world)
    world.counts[GREEN] += 1
    return []


def require_equal_members(world: World) -> None:
    """Compares the members, because a read through the leader cannot detect a diverged follower."""
    for box in world.members if len(world.members) > 1 else []:
        for _ in attempts(Kind.OTHER, f"all is green, but {box.name} has other rows"):
            if not box.node or world.truth.state().allows(world.read(box, "none")):
                break


def ask_doctor(world: World, box: Box, accepted: str = "") -> list[Alarm]:
    doctor = box.run("quorlite doctor --json > doctor.json")
    if doctor.ok:
        return []
    problems = json.loads(box.path("owner/doctor.json").read_text() or "{}").get("problems")
    if not problems:
        return [Alarm(f"doctor ends with {doctor.status}: {doctor.text}")]
    alarms = []
    for problem in problems:
        alarm = Alarm(f"{problem['check']}: {problem['text']}", problem.get("fix") or "")
        box.note(f"{alarm.text}\n  fix: {alarm.fix}")
        is_chosen_risk = (
            len(world.members) == 2 and problem["check"] == "Majority" and problem["tone"] == "warn"
        )
        if not is_chosen_risk or problem.get("id") == accepted:
            alarms.append(alarm)
        # A release that reports no id cannot accept a risk, so its operator ignores that line.
        elif "id" in problem:
            box.run(f"quorlite doctor -q --accept {problem['id']}")
            return ask_doctor(world, box, problem["id"])
    return alarms


def follow(
    world: World, box: Box, alarms: list[Alarm], followed: set[tuple[str, str]]
) -> Outcome | None:
    """Runs each advised command once for each problem, and returns the first that fails."""
    due: dict[str, Box] = {}
    for alarm in alarms:
        problem = re.sub(r"\d+", "", alarm.text)
        named = [member for member in world.members if f"on {world.ids[member]}" in alarm.fix]
        for command in advice.handiwork(alarm.text):
            if ("", command) not in followed:
                followed.add(("", command))
                due[command] = world.leader()
        for command in advice.commands(f"{alarm.text}\n{alarm.fix}"):
            if (problem, command) not in followed:
                followed.add((problem, command))
                due[command] = named[0] if named else box
    for command, where in due.items():
        world.counts["advised commands run"] += 1
        outcome = where.run(advice.harmless(command))
        # At a terminal, the operator would be asked to confirm.
        if not outcome.ok and "--yes" in outcome.err:
            outcome = where.run(f"{outcome.command} --yes")
        if outcome.is_early or outcome.is_unknown:
            followed -= {pair for pair in followed if pair[1] == command}
        # `backups now` is a check too, and fails if it finds a further problem.
        elif not outcome.ok and not (outcome.status == 1 and "backups now" in command):
            return outcome
    return None


def copy_to_vault(world: World, disk: Path, place: str) -> None:
    """Copies a target as it was at one instant, although the leader may be writing to it."""
    copy = world.vault.path(f"{place}/db")
    for _ in attempts(Kind.OTHER, "the files of a target never rest"):
        shutil.rmtree(copy, ignore_errors=True)
        with suppress(FileNotFoundError, shutil.Error):
            before = times_of_change(disk)
            shutil.copytree(disk / "db", copy)
            if times_of_change(disk) == before:
                return


def times_of_change(disk: Path) -> dict[Path, int]:
    return {path: path.stat().st_ctime_ns for path in disk.rglob("*")}


def restore_to_file(box: Box, command: str, kind: Kind) -> tuple[Outcome, Rows]:
    """Runs a restore that writes restored.db. Returns no rows if the restore fails."""
    file = box.path("owner/restored.db")
    file.unlink(missing_ok=True)
    outcome = box.run(command)
    return outcome, rows_of_file(file, kind) if outcome.ok else frozenset()


def restore_or_ask(world: World, command: str, state: State, *, may_be_lost: bool) -> str:
    """Requires that a restore on the offline host yields or offers `state`, and reports which."""
    command += " -o restored.db"
    outcome, rows = restore_to_file(world.vault, command, Kind.WRONG_RESTORE)
    if outcome.ok:
        state.require(rows, Kind.WRONG_RESTORE, f"the result of `{command}`")
        return "restored"
    choices = advice.choices(command, outcome.text)
    for choice in choices:
        world.counts["advised commands run"] += 1
        chosen, rows = restore_to_file(world.vault, choice, Kind.WRONG_RESTORE)
        if chosen.ok and state.allows(rows):
            return "restored after a question"
    if may_be_lost:
        return "refused after a loss"
    kind = Kind.FAILED_ADVICE if choices else Kind.NOT_RESTORABLE
    raise Fault(kind, f"`{command}` is refused: {outcome.text}")


def require_restorable(world: World, place: str, state: State) -> None:
    command = f"{world.plain_restore(place)} -o restored.db"
    outcome, rows = restore_to_file(world.vault, command, Kind.NOT_RESTORABLE)
    if not outcome.ok:
        raise Fault(Kind.NOT_RESTORABLE, f"a restore from {place} fails: {outcome.text}")
    state.require(rows, Kind.NOT_RESTORABLE, f"with status 0, a restore from {place}")
