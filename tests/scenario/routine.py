"""Background jobs of the scenario test: a cron backup, a logger, a mirror and an open transaction.

The jobs run on one member, die when it is powered off, and are restarted before the next step. The
steps set their pace, so that a slow machine does not get more work.
"""

from contextlib import suppress

from . import advice
from .hardware import Box, Process
from .journal import Kind, attempts

JOBS = {
    "logger": "quorlite import --follow --no-header --separator , - readings",
    "mirror": "quorlite mirror mirror.db",
    "transaction": "quorlite --batch",
}
CRON = "quorlite backup -q -o 'cron-%Y%m%d.db' --keep 7 --if-changed"


class Routine:
    def __init__(self, box: Box) -> None:
        self.box = box
        self.jobs: dict[str, Process] = {}
        self.box.log("cron").touch()
        self.mail_read = self.box.log("cron").stat().st_size

    def is_running(self, name: str) -> bool:
        return name in self.jobs and self.jobs[name].poll() is None

    def keep_up(self) -> None:
        # The transaction only reads, because the server ends one that holds up other writes.
        renewal = "ROLLBACK;\n" if self.is_running("transaction") else ""
        for name, command in JOBS.items():
            if not self.is_running(name):
                self.jobs[name] = self.box.spawn(name, command)
        self.send("transaction", f"{renewal}BEGIN;\nSELECT count(*) FROM notes;")

    def send(self, name: str, line: str) -> None:
        if pipe := self.jobs[name].stdin:
            with suppress(BrokenPipeError):
                pipe.write(f"{line}\n".encode())

    def run_cron(self) -> None:
        if not self.is_running("cron"):
            self.jobs["cron"] = self.box.spawn("cron", CRON)

    def read_mail(self) -> int:
        """Runs what cron's last backup has advised, and returns the number of commands."""
        if "cron" not in self.jobs or self.is_running("cron"):
            return 0
        mail = self.box.log("cron").read_bytes()[self.mail_read :]
        self.mail_read += len(mail)
        # A failed backup ran into an injected failure, which the operator has since fixed.
        commands = advice.commands(mail.decode()) if self.jobs["cron"].returncode == 0 else []
        for command in commands:
            self.box.must(advice.harmless(command), kind=Kind.FAILED_ADVICE)
        return len(commands)

    def log_now(self, line: str) -> bool:
        """Runs a new logger for one line, and returns whether that was acknowledged."""
        self.finish_logger()
        self.jobs["logger"] = self.box.spawn("logger", JOBS["logger"])
        self.send("logger", line)
        self.finish_logger()
        return self.jobs["logger"].returncode == 0

    def finish_logger(self) -> None:
        if pipe := self.jobs["logger"].stdin:
            pipe.close()
        for _ in attempts(Kind.OTHER, "the logger does not end with its input"):
            if not self.is_running("logger"):
                return

    def stop(self) -> None:
        for job in self.jobs.values():
            job.kill()
            job.wait()
