"""Scenario steps that are deliberate actions of the operator. Failures are in mishaps.py."""

import json

from . import entrances, judge, reverts
from .hardware import DATA, Box
from .journal import PATIENCE, Kind, attempts
from .setups import STICK, THREE, TWO, USB
from .steps import step
from .truth import ALL_ROWS, rows_of_file, rows_of_list
from .world import World

# Each mistake, and a later write that conflicts with reverting one of its rows, if it has any.
MISTAKES = {
    "DELETE FROM notes": "INSERT INTO notes VALUES ({}, 'later')",
    "UPDATE notes SET text = 'oops'": "UPDATE notes SET text = 'later' WHERE id = {}",
    "DROP TABLE notes": "",
}
MOMENTS_PER_STEP = 3


@step(weight=3)
def write(world: World) -> None:
    number = next(world.numbers)
    edit = f"UPDATE notes SET text = 'edit {number}' WHERE id % 5 = {number % 5}"
    world.execute(world.dice.choice([edit, f"DELETE FROM notes WHERE id % 9 = {number % 9}"]))
    world.write()


def make_mistake(world: World, box: Box, sql: str) -> int:
    """Runs a mistaken statement without updating the expected rows, and returns its log entry."""
    # A line of the logger could share the entry.
    world.routine.finish_logger()
    before = int(box.insist("quorlite status store.raft.commit_index").out)
    box.must(f'QUORLITE_CALLER=owner quorlite execute "{sql}"')
    asked = world.any_box()
    # A member that reaches no leader lists only what it has.
    for _ in attempts(Kind.OTHER, f"the history lacks: {sql}"):
        found = asked.must(f'quorlite history --json -n 1 --grep "{sql}"').out
        if (entry := int(json.loads(found)["entry"]) if found else 0) > before:
            break
    return entry


@step(weight=2)
def mistake_and_revert(world: World) -> None:
    world.write()
    box, sql = world.any_box(), world.dice.choice(list(MISTAKES))
    entry = make_mistake(world, box, sql)
    # The logger uses the operator's login, and writes last.
    reading = ("readings", next(world.numbers), "warm")
    world.truth.unknown.add(reading)
    if world.routine.log_now(f"{reading[1]},warm"):
        world.truth.confirm(frozenset([reading]))
    if world.dice.random() < 0.4 and MISTAKES[sql]:
        (note,) = world.truth.db.execute("SELECT max(id) FROM notes").fetchone()
        box.must(f'quorlite execute "{MISTAKES[sql].format(note)}"')
        world.truth.db.execute("UPDATE notes SET text = 'later' WHERE id = ?", [note])
        reverts.finish(box, f"quorlite revert {entry} --yes", [note])
        world.counts["reverts with a file of conflicts"] += 1
    else:
        target = world.dice.choice(["last", "last", entry])
        command = f"QUORLITE_CALLER=owner quorlite revert {target}"
        if world.dice.random() < 0.5:
            box.must(f"{command} --dry-run")
        box.must(f"{command} --yes")
    world.expect(world.truth.state())


@step()
def mistake_and_restore(world: World) -> None:
    box = world.any_box()
    entry = make_mistake(world, box, world.dice.choice(list(MISTAKES)))
    scope = world.dice.choice(["", "--table notes --assume-unaffected"])
    box.must(f"quorlite restore --yes --before {entry} {scope}")
    world.expect(world.truth.state())


@step()
def restore_file(world: World) -> None:
    box, file = world.any_box(), f"backup-{next(world.numbers)}.db"
    box.insist(world.dice.choice(entrances.back_up(box, file)))
    saved = world.truth.state()
    saved.require(rows_of_file(box.path(f"owner/{file}"), Kind.OTHER), Kind.OTHER, file)
    world.write()
    replaced = world.truth.state()
    boot = [f"quorlite boot {file}"] if len(world.members) == 1 else []
    box.must(world.dice.choice(entrances.load(box, file) + boot))
    world.expect(saved)
    if world.dice.random() < 0.4:
        box.must(world.dice.choice(entrances.undo(box)))
        world.expect(replaced)


@step(weight=2)
def dry_run(world: World) -> None:
    looks = [
        f"{world.plain_restore()} --dry-run",
        f"quorlite backups {world.source()}",
        "quorlite backups",
        "quorlite backup -o look.db && quorlite restore --dry-run look.db",
    ]
    world.any_box().must(world.dice.choice(looks))


@step()
def read_mirror(world: World) -> None:
    box = world.routine.box
    for _ in attempts(Kind.OTHER, "the mirror does not get the cluster's rows"):
        world.routine.keep_up()
        box.run(f'quorlite query --in mirror.db -f list "{ALL_ROWS}" > rows')
        if world.truth.state().allows(rows_of_list(box.path("owner/rows").read_text())):
            return


@step()
def back_up_now(world: World) -> None:
    world.write_perhaps()
    box = world.any_box()
    # A failure raises an alarm, which the check after this step detects.
    box.run(world.dice.choice(entrances.back_up_now(box)))


@step(weight=2)
def restore_moments(world: World) -> None:
    moments = [moment for moment in world.moments if moment.disk == world.first_disk()]
    if not world.has_log:
        return
    # A backup target has no information about the time after its last write.
    world.write()
    judge.check(world)
    for moment in world.dice.sample(moments, min(len(moments), MOMENTS_PER_STEP)):
        command = f"quorlite restore {world.source()} --at {moment.time}"
        result = judge.restore_or_ask(world, command, moment.state, may_be_lost=moment.may_be_lost)
        world.counts[f"past moments {result}"] += 1


def restore_on_bench(world: World) -> Box:
    """Restores the first target into a new node that is not on the LAN."""
    bench = world.equip(world.site.new_box(), world.first_disk())
    if world.dice.random() < 0.5:
        key = "?identity_file=/owner/backup.key" if world.setup.is_encrypted else ""
        bench.flags = f"-auto-restore '{world.url(world.setup.places[0])}{key}'"
    # The users of an encrypted target come back too, so the operator needs a login. The data of a
    # cluster from `init` is refused by a node that requires none.
    if world.setup.is_encrypted or world.setup.boxes > 1:
        bench.must(f"quorlited init {DATA}")
    world.boot(bench)
    if not bench.flags:
        bench.must(world.plain_restore(), kind=Kind.NOT_RESTORABLE)
    world.truth.state().require(world.read(bench), Kind.WRONG_RESTORE, "the drill")
    return bench


def write_astray(world: World, box: Box) -> None:
    """Tries to get a row from a non-production host into the targets. The host may refuse."""
    box.run(f"quorlite execute \"INSERT INTO notes VALUES ({next(world.numbers)}, 'stray')\"")
    box.run(f"quorlite backups sync --timeout {PATIENCE}s")


@step()
def drill(world: World) -> None:
    restore_on_bench(world).discard()


@step()
def drill_that_backs_up(world: World) -> str:
    bench = restore_on_bench(world)
    bench.run(world.add_command(world.setup.places[0]))
    if world.dice.random() < 0.7:
        write_astray(world, bench)
    bench.shut_down()
    bench.discard()
    world.write_perhaps()
    return "a drill has used the target"


@step(TWO, THREE, weight=3)
def hand_over(world: World) -> None:
    world.write_perhaps()
    leader = world.leader()
    world.hand_over(world.dice.choice([box for box in world.members if box is not leader]))
    world.write_perhaps()


@step(weight=2)
def reboot(world: World) -> None:
    world.write_perhaps()
    box = world.any_box()
    box.shut_down()
    world.boot(box)
    world.expect(world.truth.state())


@step(STICK, THREE, weight=2)
def swap_disk(world: World) -> str | None:
    box = world.any_box()
    known = world.shelf.get(box)
    world.shelf[box] = box.disks[USB]
    # The removed disk does not record how long its last state remained current.
    for moment in world.moments:
        is_last = moment.state.certain | moment.state.unknown >= world.truth.state().certain
        moment.may_be_lost |= is_last and moment.disk == box.disks[USB]
    box.unmount(USB)
    box.mount(USB, known or world.site.new_target_disk())
    if not known and not world.has_flag:
        box.run(world.add_command(USB))
    world.write_perhaps()
    return None if known else "a blank disk was put in"
