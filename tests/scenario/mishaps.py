"""Scenario steps that inject a failure and then follow the guides' recovery procedure."""

import os
import shutil
import time
from contextlib import suppress
from pathlib import Path
from random import Random

from . import advice, judge
from .acts import write_astray
from .hardware import DATA, Box, host
from .journal import Kind, attempts
from .setups import DISKLESS, NAS, STICK, THREE, TWO, USB
from .steps import step
from .world import World

HOUR = 3600
# A restore needs none of the files whose names end like this.
CACHES = (".index", ".json", "timelines")
# Seconds allowed for a revived host to contact the cluster. A slower host only weakens the test.
MEETING = 3


@step(weight=2)
def power_cut(world: World) -> None:
    synced = world.truth.state()
    world.write_perhaps()
    boxes = world.dice.sample(world.members, world.dice.randint(1, len(world.members)))
    for box in boxes:
        box.cut_power()
    world.boot(*boxes)
    if world.setup == DISKLESS:
        world.expect(world.truth.state(), synced)


@step()
def wrong_clock(world: World) -> str:
    box = world.any_box()
    box.shut_down()
    never_set = HOUR - int(time.time())
    box.set_clock(world.dice.choice([never_set, -72 * HOUR, -HOUR, 48 * HOUR]))
    world.boot(box)
    world.write()
    judge.check_in_trouble(world)
    box.set_clock(0)
    # No timestamp can select the state after a misdated write until a correctly dated one follows.
    world.write()
    return "a boot with a wrong clock"


@step()
def missing_disk(world: World) -> str:
    box, place = world.leader(), world.dice.choice(world.setup.places)
    box.unmount(place)
    if world.setup != DISKLESS and world.dice.random() < 0.4:
        box.cut_power()
        world.boot(box)
    world.write()
    judge.check_in_trouble(world)
    box.mount(place, box.disks[place])
    return "a disk was away"


@step()
def full_disk(world: World) -> str:
    box, place = world.leader(), world.dice.choice(world.setup.places)
    box.run(f"fallocate -l {shutil.disk_usage(box.disks[place]).free} {place}/films")
    world.write()
    judge.check_in_trouble(world)
    box.must(f"rm {place}/films")
    return "a disk was full"


@step(weight=2)
def damaged_file(world: World) -> str:
    box, place = world.leader(), world.dice.choice(world.setup.places)
    disk = box.disks[place]
    file = world.dice.choice(sorted(path for path in disk.rglob("*") if path.is_file()))
    # The leader may have just removed it.
    with suppress(FileNotFoundError):
        box.note(f"{file.relative_to(disk.parent)} {damage(file, world.dice)}")
    world.damaged_files.add(file.name)
    for moment in world.moments:
        moment.may_be_lost |= moment.disk == disk and not file.name.endswith(CACHES)
    world.write()
    judge.check(world, "damage to a file")
    # This simulates the daily check.
    box.run("quorlite backups now")
    return "damage to a file"


@step()
def restore_from_damaged_copy(world: World) -> None:
    """Restores a damaged copy of a target, which no leader can repair, as after a total loss."""
    place = world.dice.choice(world.setup.places)
    files = sorted(path for path in world.vault.path(place).rglob("*") if path.is_file())
    # Without an archive, the manual guarantees only the newest intact backup.
    file = world.dice.choice([f for f in files if world.has_log or f.name.endswith(CACHES)])
    world.vault.note(f"{file.name} {damage(file, world.dice)}")
    command, may_be_lost = world.plain_restore(place), not file.name.endswith(CACHES)
    result = judge.restore_or_ask(world, command, world.truth.state(), may_be_lost=may_be_lost)
    world.counts[f"damaged copies {result}"] += 1


def damage(file: Path, dice: Random) -> str:
    before, content = file.stat(), bytearray(file.read_bytes())
    harm = dice.choice(["is lost", "is emptied", "rots", "rots"])
    if harm == "is lost" or not content:
        file.unlink()
        return "is lost"
    content[int(dice.random() * len(content))] ^= 0x10
    file.write_bytes(content if harm == "rots" else b"")
    os.utime(file, ns=(before.st_atime_ns, before.st_mtime_ns))
    return harm


@step(STICK, THREE)
def image_put_back(world: World) -> str | None:
    box, image = world.any_box(), world.site.new_folder()
    box.shut_down()
    host(f"cp -a {box.path(DATA)}/. {image}")
    imaged = world.truth.state()
    world.boot(box)
    world.write()
    judge.check(world)
    box.shut_down()
    if world.setup == THREE:
        # The manual allows an image only while a leader runs.
        world.write()
    box.erase_data()
    box.note("image put back")
    host(f"cp -a {image}/. {box.path(DATA)}; rm -r {image}")
    if world.setup == THREE:
        world.boot(box)
        return None
    box.start()
    keep_image(box)
    world.expect(world.truth.state(), imaged)
    world.write_perhaps()
    return "an image was put back"


def keep_image(box: Box) -> None:
    """Waits until the node is ready, and claims the targets if their later writes stop it."""
    for _ in attempts(Kind.FAILED_ADVICE, "the restored node does not become ready"):
        if box.run("quorlite ready --sync --wait 5s").ok:
            return
        if "quorlite backups claim" in box.run("quorlite doctor").text:
            box.run("quorlite backups claim --yes")


def prepare_usb(world: World, box: Box) -> None:
    if USB in world.setup.places:
        box.must(world.add_command(USB))


def lose_and_buy(world: World) -> Box:
    """Loses a member, and returns a new host that has not joined yet."""
    lost = world.any_box()
    world.lose(lost)
    keeps_address = world.dice.random() < 0.5
    if world.setup == TWO:
        world.any_box().insist("quorlite takeover --yes")
    elif not keeps_address:
        world.write()
        world.any_box().must(f"quorlite remove {world.ids[lost]}")
    box = Box(world.site, lost.number) if keeps_address else world.site.new_box()
    return world.equip(box, world.first_disk())


@step(TWO, THREE)
def box_replaced(world: World) -> None:
    box = lose_and_buy(world)
    world.join(box)
    prepare_usb(world, box)


@step(TWO, THREE)
def box_replaced_without_nas(world: World) -> str:
    box = lose_and_buy(world)
    box.unmount(NAS)
    box.must(f"install -d {NAS}/db")
    world.join(box)
    prepare_usb(world, box)
    world.hand_over(box)
    world.write()
    judge.check_in_trouble(world)
    box.mount(NAS, box.disks[NAS])
    return "a box has led without its NAS"


@step(TWO, weight=2)
def takeover_and_rejoin(world: World) -> None:
    world.write_perhaps()
    lost, survivor = world.dice.sample(world.members, 2)
    lost.cut_power()
    survivor.insist("quorlite takeover --yes")
    world.write_perhaps()
    judge.check_in_trouble(world)
    lost.start()
    lost.insist("quorlite rejoin")
    lost.insist("quorlite ready --sync --wait 5s")


@step(TWO, THREE)
def removed_box_revived(world: World) -> str:
    removed = world.any_box()
    if world.routine.box is removed:
        world.routine.stop()
    world.members.remove(removed)
    # A host that is off does not learn of its removal.
    if world.setup == THREE and world.dice.random() < 0.5:
        removed.cut_power()
        world.write()
    world.any_box().must(f"quorlite remove {world.ids[removed]}")
    world.write()
    removed.shut_down()
    removed.unplug()
    successor = world.equip(world.site.new_box(), world.first_disk())
    world.join(successor)
    prepare_usb(world, successor)
    removed.start()
    removed.insist("quorlite status store.node_id")
    if removed.run("quorlite takeover --yes").ok:
        world.counts["takeovers by a removed box"] += 1
        write_astray(world, removed)
    world.write_perhaps()
    judge.check_in_trouble(world)
    removed.plug_in()
    time.sleep(MEETING)
    world.write()
    judge.check_in_trouble(world)
    removed.discard()
    return "a removed box was revived"


@step()
def total_loss(world: World) -> None:
    disk, synced = world.first_disk(), world.truth.state()
    world.write_perhaps()
    for box in list(world.members):
        world.lose(box)
    world.found_cluster(disk)
    if world.setup != DISKLESS:
        box = world.any_box()
        restore = box.must(world.plain_restore(), kind=Kind.NOT_RESTORABLE)
        for command in advice.commands(restore.text):
            world.counts["advised commands run"] += 1
            box.must(command, kind=Kind.FAILED_ADVICE)
        # Only an encrypted target holds the list of targets.
        if not world.setup.is_encrypted:
            world.add_targets()
    world.expect(world.truth.state(), synced)
