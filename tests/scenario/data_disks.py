"""Tests hosts that boot with an outdated or missing data directory.

These steps use separate hosts that have no backup target.
"""

from .hardware import CARD_SIZE, DATA, Box, host
from .journal import Fault, Kind, attempts
from .setups import STICK, THREE
from .steps import step
from .world import World

NAMES = "SELECT name FROM t ORDER BY name"


def write(box: Box, name: str) -> None:
    table = "CREATE TABLE IF NOT EXISTS t (name PRIMARY KEY)"
    box.insist(f"quorlite execute \"{table}; INSERT OR IGNORE INTO t VALUES ('{name}')\"")


def boot(*boxes: Box) -> None:
    for box in boxes:
        box.start()
    for box in boxes:
        box.insist("quorlite ready --sync --wait 5s")


def names(box: Box, source: str) -> set[str]:
    return set(box.run(f'quorlite query {source} -f list "{NAMES}"').out.split())


def await_name(name: str, *boxes: Box) -> None:
    for _ in attempts(Kind.OTHER, "a member does not get a write"):
        if all(name in names(box, "--level none") for box in boxes):
            return


def found_three(world: World) -> list[Box]:
    boxes = [world.site.new_box() for _ in range(3)]
    for box in boxes:
        box.plug_in()
        token = boxes[0].insist(f"quorlited init {DATA}").out.strip()
        if box is not boxes[0]:
            box.insist(f"quorlited join {token} {DATA}")
        boot(box)
    return boxes


@step(THREE)
def images_elect_a_leader(world: World) -> None:
    """The member with the newest writes boots last. It must keep them, and then follow."""
    boxes = found_three(world)
    write(boxes[0], "early")
    world.dice.shuffle(boxes)
    newest, *others = boxes
    for box in boxes:
        box.insist("quorlite ready --sync --wait 5s")
    for box in boxes:
        box.cut_power()
    # A host that stays off is as outdated as one restored from a disk image.
    imaged = {box: world.site.new_folder() for box in others[: world.dice.randint(1, 2)]}
    for box, image in imaged.items():
        host(f"cp -a {box.path(DATA)}/. {image}")
    boot(newest, *imaged)
    # Each start raises the term and adds an entry, so the returning log is newer and longer.
    for _ in range(world.dice.choice([0, 2, 3])):
        for box in (newest, *imaged):
            box.cut_power()
        boot(newest, *imaged)
    # A node shows a row just before it records that the row is committed.
    for name in ("lost", "lost_too"):
        write(newest, name)
        await_name(name, newest)
    for box in boxes:
        box.cut_power()
    for box, image in imaged.items():
        box.erase_data()
        box.note("image put back")
        host(f"cp -a {image}/. {box.path(DATA)}; rm -r {image}")
    boot(*others)
    write(others[0], "new")
    await_name("new", *others)
    newest.start()
    for _ in attempts(Kind.OTHER, "the members keep different rows"):
        if all(names(box, "--level none") == {"early", "new"} for box in boxes):
            break
    if names(newest, f"--in {DATA}/lost-writes-1.sqlite") != {"early", "lost", "lost_too"}:
        raise Fault(Kind.SIDE_EFFECT, "the last copy of an acknowledged write is gone")
    write(newest, "last")
    await_name("last", *boxes)
    for box in boxes:
        box.discard()


def await_refusal(box: Box) -> None:
    for _ in attempts(Kind.OTHER, "a node without its disk neither fails nor serves"):
        if box.run("quorlite ready").ok:
            raise Fault(Kind.SIDE_EFFECT, "a node takes writes that its disk will hide")
        if box.node and box.node.poll():
            return


@step(STICK)
def data_disk_away(world: World) -> None:
    box, disk = world.site.new_box(), world.site.new_disk(CARD_SIZE)
    box.path("etc/fstab").write_text(f"/dev/sda1 {DATA} ext4 nofail 0 0\n")
    box.mount(DATA, disk)
    boot(box)
    write(box, "early")
    box.shut_down()
    box.unmount(DATA)
    # The service manager tries again.
    for _ in range(2):
        box.start()
        await_refusal(box)
    if "/etc/fstab" not in box.log("node").read_text(errors="replace"):
        raise Fault(Kind.OTHER, "the node has ended, and does not name its disk")
    box.mount(DATA, disk)
    boot(box)
    if box.insist(f'quorlite query --level strong -f list "{NAMES}"').out.split() != ["early"]:
        raise Fault(Kind.SIDE_EFFECT, "the rows did not come back with the disk")
    box.discard()
