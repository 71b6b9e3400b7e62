"""Tests the loss of a host that has a users file.

A restore must recover the logins and the foreign key setting together with the rows.
"""

import json
import shutil

from .hardware import Box
from .journal import Fault, Kind
from .setups import DISKLESS, NAS, STICK
from .steps import step
from .world import World

AS_OWNER = "quorlite -u owner:owner-password"
AS_EX = "quorlite -u ex:ex-password"
WRITE = 'execute "CREATE TABLE IF NOT EXISTS t AS SELECT 7 AS n"'
READ = "query -f list 'SELECT n FROM t'"
NOT_ALLOWED = 5


def write_users(box: Box, *names: str) -> None:
    users = [{"username": name, "password": f"{name}-password", "perms": ["all"]} for name in names]
    box.path("owner/users.json").write_text(json.dumps(users))


def boot(box: Box, flags: str) -> None:
    box.flags = flags
    box.start()
    box.insist(f"{AS_OWNER} ready --wait 5s")


@step(DISKLESS, STICK)
def closed_box_lost(world: World) -> None:
    for way in ("same flags", "edited file", "no file", "command"):
        lose_and_bring_back(world, way)


def lose_and_bring_back(world: World, way: str) -> None:
    box = world.site.new_box()
    box.mount(NAS, world.site.new_target_disk())
    shutil.copy(world.vault.path("owner/backup.key"), box.path("owner"))
    url = f"'file://{NAS}/db?recipient={world.recipient}&identity_file=/owner/backup.key'"
    backups = f"-auto-backup {url} -auto-restore {url}"
    write_users(box, "owner", "ex")
    box.must(f"touch {NAS}/db/.quorlite-new")
    boot(box, f"-auth users.json {backups}")
    box.insist(f"{AS_OWNER} settings set fk true")
    box.insist(f"{AS_EX} {WRITE}")
    if way != "edited file":
        box.must(f"{AS_OWNER} settings import --yes")
        box.must(f"{AS_OWNER} users remove ex")
    box.insist(f"{AS_OWNER} backups sync")
    box.cut_power()
    box.erase_data()
    box.note(f"comes back by: {way}")
    if way == "edited file":
        write_users(box, "owner")
    boot(box, {"no file": backups, "command": ""}.get(way, box.flags))
    if way == "command":
        box.must(f"quorlite restore --from file://{NAS}/db --identity backup.key")
    if box.insist(f"{AS_OWNER} {READ}").out.strip() != "7":
        raise Fault(Kind.WRONG_RESTORE, "after the loss, the row is gone")
    for client in ("quorlite", AS_EX):
        for action in (WRITE, READ):
            if box.run(f"{client} {action}").status != NOT_ALLOWED:
                raise Fault(Kind.WRONG_RESTORE, f"after the loss, `{client}` is not kept out")
    if box.insist(f"{AS_OWNER} query -f list 'PRAGMA foreign_keys'").out.strip() != "1":
        raise Fault(Kind.WRONG_RESTORE, "after the loss, foreign keys are off")
    box.discard()
