"""A box with a file of users is lost. Its logins and foreign keys must come back with its rows."""

import json
import shutil

from .hardware import Box
from .journal import Fault, Kind
from .setups import DISKLESS, NAS, STICK
from .steps import step
from .world import World

AS_OWNER = "quorlite -u owner:owner-password"
WRITE = 'execute "INSERT INTO t VALUES (1)"'


def write_users(box: Box, *names: str) -> None:
    users = [{"username": name, "password": f"{name}-password", "perms": ["all"]} for name in names]
    box.path("owner/users.json").write_text(json.dumps(users))


def boot(box: Box, flags: str) -> None:
    box.flags = flags
    box.start()
    box.insist(f"{AS_OWNER} ready --wait 5s")


@step(DISKLESS, STICK)
def closed_box_lost(world: World) -> None:
    box = world.site.new_box()
    box.mount(NAS, world.site.new_target_disk())
    shutil.copy(world.vault.path("owner/backup.key"), box.path("owner"))
    url = f"'file://{NAS}/db?recipient={world.recipient}&identity_file=/owner/backup.key'"
    backups = f"-auto-backup {url} -auto-restore {url}"
    write_users(box, "owner", "ex")
    boot(box, f"-auth users.json {backups}")
    box.insist(f'{AS_OWNER} execute "PRAGMA foreign_keys=ON; CREATE TABLE IF NOT EXISTS t (a)"')
    way = world.dice.choice(["same flags", "edited file", "no file", "command"])
    box.note(f"comes back by: {way}")
    if way == "edited file":
        write_users(box, "owner")
    else:
        box.must(f"{AS_OWNER} users remove ex")
    box.insist(f"{AS_OWNER} backups sync")
    box.cut_power()
    box.erase_data()
    boot(box, {"no file": backups, "command": ""}.get(way, box.flags))
    if way == "command":
        box.must(f"quorlite restore --from file://{NAS}/db --identity backup.key")
    box.insist(f"{AS_OWNER} {WRITE}")
    for login in ("", "-u ex:ex-password"):
        if box.run(f"quorlite {login} {WRITE}").ok:
            raise Fault(Kind.WRONG_RESTORE, f"after the loss, `quorlite {login}` can write")
    if box.insist(f"{AS_OWNER} query -f list 'PRAGMA foreign_keys'").out.strip() != "1":
        raise Fault(Kind.WRONG_RESTORE, "after the loss, foreign keys are off")
    box.discard()
