"""Simulates disks, hosts (`Box`) and their LAN with tmpfs and namespaces.

Each host has a simulated SD card as its root, and its own network and host name, so that commands
from the guides and from messages run as printed and cannot change anything outside the test.
scripts/testing/scenario provides /run/play.
"""

import os
import shutil
import signal
import subprocess
import tempfile
from contextlib import suppress
from itertools import cycle
from pathlib import Path

from .journal import PATIENCE, Fault, Journal, Kind, Outcome, UnknownOutcome, attempts

STAGE = Path("/run/play")
DATA = "/var/lib/quorlite"
# With default flags, a node needs 64 MiB free for backups, in addition to its reserve and log.
CARD_SIZE = "192M"
DISK_SIZE = "32M"
ENVIRONMENT = {
    "PATH": "/opt:/usr/bin:/usr/sbin:/bin:/sbin",
    "HOME": "/owner",
    "TZ": "UTC",
    "QUORLITE_PLACEHOLDER": "/owner/app.db",
}


Process = subprocess.Popen[bytes]


def host(script: str) -> None:
    subprocess.run(["sh", "-ec", script], check=True)


class Site:
    """Owns the hardware of one world."""

    def __init__(self, journal: Journal) -> None:
        self.journal = journal
        self.folder = Path(tempfile.mkdtemp(dir=STAGE))
        self.boxes: list[Box] = []
        self.numbers = cycle(range(1, 255))
        self.lan = self.folder.name
        host(f"mount -t tmpfs site {self.folder}; ip link add {self.lan} up type bridge")

    def new_folder(self) -> Path:
        return Path(tempfile.mkdtemp(dir=self.folder))

    def new_disk(self, size: str = DISK_SIZE) -> Path:
        disk = self.new_folder()
        host(f"mount -t tmpfs -o size={size},mode=755 {disk.name} {disk}")
        return disk

    def new_target_disk(self) -> Path:
        disk = self.new_disk()
        (disk / "db").mkdir()
        return disk

    def new_box(self) -> "Box":
        """Returns a host with an address that the last 250 new ones did not have."""
        taken = {box.number for box in self.boxes}
        return Box(self, next(number for number in self.numbers if number not in taken))

    def close(self) -> None:
        for box in list(self.boxes):
            box.discard()
        host(f"umount -l {self.folder}; ip link delete {self.lan}")


class Box:
    """A machine with the programs installed. Its network cable is not plugged in at first."""

    def __init__(self, site: Site, number: int) -> None:
        self.site, self.number = site, number
        self.name, self.address = f"box{number}", f"10.0.0.{number}"
        self.card = site.new_disk(CARD_SIZE)
        # The disk that belongs at each mount point, whether or not it is mounted.
        self.disks: dict[str, Path] = {}
        self.flags = ""
        self.node: Process | None = None
        self.processes: list[Process] = []
        self.install()
        site.boxes.append(self)

    def install(self) -> None:
        for folder in f"etc dev proc opt tmp owner var/tmp mnt/usb mnt/nas {DATA}".split():
            self.path(folder).mkdir(parents=True)
        for folder in ("/usr", "/bin", "/sbin", "/lib", "/lib64"):
            if Path(folder).is_symlink():
                self.path(folder).symlink_to(Path(folder).readlink())
            elif Path(folder).exists():
                host(f"mount --mkdir -o bind,ro {folder} {self.path(folder)}")
        self.path("etc/hosts").write_text(f"127.0.0.1 localhost\n127.0.1.1 {self.name}\n")
        self.path("owner/app.db").write_text("The data is in Quorlite.\n")
        self.path("etc/passwd").write_text("root:x:0:0::/owner:/bin/sh\n")
        host(f"""
            cd {self.card}
            touch dev/null dev/urandom {self.card}.net {self.card}.uts
            mount --bind /dev/null dev/null
            mount --bind /dev/urandom dev/urandom
            mount --bind /proc proc
            mount -o bind,ro {STAGE}/programs opt
            unshare --net={self.card}.net --uts={self.card}.uts hostname {self.name}
            ip link add {self.card.name} up type veth peer eth0 netns {self.card}.net
            printf 'link set lo up\nlink set eth0 up\naddress add {self.address}/24 dev eth0' |
                nsenter --net={self.card}.net ip -batch -
        """)

    def discard(self) -> None:
        self.cut_power()
        self.site.boxes.remove(self)
        card = self.card
        host(f"ip link delete {card.name}; umount -l {card} {card}.net {card}.uts")

    def path(self, name: str) -> Path:
        return self.card / name.lstrip("/")

    def note(self, text: str) -> None:
        self.site.journal.note(f"# {self.name}: {text}")

    def resize_card(self, size: str) -> None:
        self.note(f"card of {size}")
        host(f"mount -o remount,size={size} {self.card}")

    def plug_in(self) -> None:
        self.note("on the LAN")
        host(f"ip link set {self.card.name} master {self.site.lan}")
        # Other hosts may have cached the MAC address of the host that this one replaces.
        for box in self.site.boxes:
            host(f"nsenter --net={box.card}.net ip neighbour flush all")

    def unplug(self) -> None:
        self.note("off the LAN")
        host(f"ip link set {self.card.name} nomaster")

    def mount(self, place: str, disk: Path) -> None:
        self.note(f"disk {disk.name} mounted at {place}")
        host(f"mount --bind {disk} {self.path(place)}")
        self.disks[place] = disk

    def unmount(self, place: str) -> None:
        self.note(f"{place} unmounted")
        host(f"umount -l {self.path(place)}")

    def set_clock(self, seconds_ahead: int) -> None:
        """Shifts the clock that the node sees, through tests/support/faults.c."""
        self.note(f"clock off by {seconds_ahead} s")
        self.path("etc/clock.new").write_text(str(seconds_ahead))
        self.path("etc/clock.new").replace(self.path("etc/clock"))

    def shell(self, command: str) -> list[str]:
        places = [f"--net={self.card}.net", f"--uts={self.card}.uts", f"--root={self.card}"]
        return ["nsenter", *places, f"--wd={self.card}/owner", "sh", "-c", command]

    def run(self, command: str, text: str = "") -> Outcome:
        """Runs a command line to its end, with `text` as its input."""
        shown = f"{self.name}$ {command}" + (f" <<< {text!r}" if text else "")
        try:
            done = subprocess.run(
                self.shell(command),
                input=text,
                env=ENVIRONMENT,
                capture_output=True,
                errors="replace",
                timeout=3 * PATIENCE,
            )
        except subprocess.TimeoutExpired:
            raise Fault(Kind.OTHER, f"a command does not end: {shown}") from None
        outcome = Outcome(command, done.returncode, done.stdout, done.stderr)
        self.site.journal.note(f"{shown}  [status {outcome.status}]\n{outcome.text}")
        return outcome

    def must(self, command: str, text: str = "", kind: Kind = Kind.OTHER) -> Outcome:
        """Runs a command that has to work, and repeats it while the cluster is not ready."""
        for _ in attempts(kind, f"the cluster does not become ready for: {command}"):
            outcome = self.run(command, text)
            if not outcome.is_early:
                break
        if outcome.is_unknown:
            raise UnknownOutcome(command)
        if not outcome.ok:
            raise Fault(kind, f"status {outcome.status} of: {command}")
        return outcome

    def insist(self, command: str, text: str = "") -> Outcome:
        """Repeats a command until it works. It must do no harm if it takes effect twice."""
        for _ in attempts(Kind.OTHER, f"this keeps failing: {command}"):
            outcome = self.run(command, text)
            if outcome.ok:
                break
            if self.node and self.node.poll() is not None:
                self.note(self.log("node").read_text(errors="replace")[-1200:])
                raise Fault(Kind.OTHER, f"the node of {self.name} has ended")
        return outcome

    def log(self, name: str) -> Path:
        return self.site.journal.folder / f"{self.name}-{name}.log"

    def spawn(self, name: str, command: str) -> Process:
        """Starts a process that is killed, at the latest, when the host is powered off."""
        with self.log(name).open("ab") as log:
            process = subprocess.Popen(
                self.shell(f"exec {command}"),
                bufsize=0,
                stdin=subprocess.PIPE,
                stdout=log,
                stderr=log,
                env=ENVIRONMENT,
                start_new_session=True,
            )
        self.processes = [other for other in self.processes if other.poll() is None] + [process]
        return process

    def start(self) -> None:
        command = f"quorlited {self.flags} {DATA}"
        self.note(f"starts {command}")
        if self.path("etc/clock").exists():
            command = f"env LD_PRELOAD=/opt/faults.so FAULTS_FOLDER=/etc {command}"
        self.node = self.spawn("node", command)

    def shut_down(self) -> None:
        self.note("shuts down")
        if self.node:
            self.node.terminate()
            try:
                self.node.wait(PATIENCE)
            except subprocess.TimeoutExpired:
                self.note("the service manager kills the node")
        self.cut_power()

    def cut_power(self) -> None:
        if self.node:
            self.note("power off")
        for process in self.processes:
            if process.poll() is None:
                with suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)
                process.wait()
        self.node = None

    def erase_data(self) -> None:
        self.note("data directory erased")
        shutil.rmtree(self.path(DATA))
        self.path(DATA).mkdir()
