"""Runs the scenario test for each seed and set-up, and prints the failures and the counts."""

import shutil
import sys
import tempfile
import traceback
from argparse import ArgumentParser, Namespace
from collections import Counter, deque
from functools import partial
from itertools import islice, product
from multiprocessing.pool import ThreadPool
from pathlib import Path
from random import Random
from subprocess import check_call
from textwrap import indent

# Importing these modules registers their steps.
from . import access, acts, crowded, data_disks, judge, mishaps, sums  # noqa: F401
from .hardware import STAGE, Site
from .journal import Fault, Journal, Kind, UnknownOutcome
from .setups import SETUPS, Setup
from .steps import STEPS, Step, deal
from .world import World

TESTS = Path(__file__).parent.parent
# A world (one test cluster) ends after this many steps, to limit the time to reproduce a failure.
WORLD_STEPS_MAX = 60


def parse_options() -> Namespace:
    setups, steps = [setup.name for setup in SETUPS], [step.name for step in STEPS]
    parser = ArgumentParser(prog="scripts/testing/scenario", description=__doc__)
    add = parser.add_argument
    add("--seeds", type=seed_list, default=[1], help="such as 1,5-8 (default: 1)")
    add("--steps", type=int, default=30, help="for each seed and set-up (default: 30)")
    add("--setup", type=name_list, default=setups, help="some of " + ",".join(setups))
    add("--only", type=name_list, default=steps, help="some of " + ", ".join(steps))
    add("--first", type=int, default=1, help="the step to begin with, in a new world")
    add("--jobs", type=int, default=4, help="worlds at a time (default: 4)")
    add("--keep", action="store_true", help="also keep the logs of worlds without a fault")
    release = TESTS.parent / "target/release"
    add("folder", type=Path, nargs="?", default=release, help="of the programs (target/release)")
    options = parser.parse_args()
    if unknown := (set(options.setup) - set(setups)) | (set(options.only) - set(steps)):
        parser.error(f"unknown: {', '.join(sorted(unknown))}")
    if min(options.steps, options.first, options.jobs) < 1:
        parser.error("--steps, --first and --jobs must be at least 1")
    if not all((options.folder / name).is_file() for name in ("quorlite", "quorlited")):
        parser.error(f"{options.folder} lacks the programs: run cargo build --release")
    return options


def name_list(text: str) -> list[str]:
    return text.split(",")


def seed_list(text: str) -> list[int]:
    spans = [part.split("-") for part in text.split(",")]
    return sorted({seed for span in spans for seed in range(int(span[0]), int(span[-1]) + 1)})


def install_programs(folder: Path) -> None:
    programs = STAGE / "programs"
    programs.mkdir(parents=True)
    for name in ("quorlite", "quorlited"):
        shutil.copy(folder / name, programs)
    source = TESTS / "support/faults.c"
    check_call(["cc", "-shared", "-fPIC", "-o", programs / "faults.so", source, "-ldl"])


def play(options: Namespace, logs: Path, seed: int, setup: Setup) -> Counter[str]:
    dealt = enumerate(deal(setup, options.only, Random(f"{seed} {setup.name}")), 1)
    steps = deque(islice(dealt, options.first - 1, options.steps))
    counts: Counter[str] = Counter()
    while steps:
        site = Site(Journal(logs / f"{setup.name}-seed{seed}-step{steps[0][0]}"))
        is_sound = play_world(site, seed, setup, steps, counts)
        site.close()
        if is_sound and not options.keep:
            shutil.rmtree(site.journal.folder)
    return counts


def play_world(
    site: Site, seed: int, setup: Setup, steps: deque[tuple[int, Step]], counts: Counter[str]
) -> bool:
    """Runs at least one of `steps`, and returns whether no failure was found."""
    first, world = steps[0][0], None
    counts["worlds"] += 1
    try:
        for _ in range(min(len(steps), WORLD_STEPS_MAX)):
            number, step = steps.popleft()
            if not world:
                world = World(site, setup, Random(f"{seed} {setup.name} world {first}"), counts)
                judge.check(world)
            site.journal.note(f"== step {number}: {step.name}")
            # Each step has its own random generator, so that its timing cannot affect the next
            # step.
            world.dice = Random(f"{seed} {setup.name} {number}")
            counts.update(["steps", f"step {step.name}"])
            world.run_routine()
            judge.check(world, step.action(world))
    except UnknownOutcome:
        counts["worlds left after an unknown outcome"] += 1
    except Exception as error:
        fault = error if isinstance(error, Fault) else Fault(Kind.OTHER, traceback.format_exc())
        counts[fault.kind.value] += 1
        if world:
            shutil.copytree(world.vault.path("mnt"), site.journal.folder / "last-green-targets")
            shutil.copy(world.vault.path("owner/backup.key"), site.journal.folder)
        lines = [
            f"FAULT ({fault.kind.value}) {setup.name}, seed {seed}, step {number}, {step.name}:",
            indent(str(fault).strip(), "  "),
            indent("\n".join(site.journal.recent), "    | "),
            f"  logs: {site.journal.folder}",
            f"  again: --setup {setup.name} --seeds {seed} --first {first} --steps {number}\n",
        ]
        print("\n".join(lines), flush=True)
        return False
    return True


def main() -> int:
    options = parse_options()
    install_programs(options.folder)
    logs = Path(tempfile.mkdtemp(prefix="quorlite-play-"))
    runs = product(options.seeds, [setup for setup in SETUPS if setup.name in options.setup])
    with ThreadPool(options.jobs) as pool:
        counts = sum(pool.starmap(partial(play, options, logs), runs, 1), Counter[str]())
    steps, faults = [f"step {name}" for name in options.only], [kind.value for kind in Kind]
    for group in (steps, sorted({judge.GREEN, *counts} - {*steps, *faults}), faults):
        print("".join(f"{counts[name]:6}  {name}\n" for name in group))
    if any(logs.iterdir()):
        print(f"The logs are in {logs}")
    else:
        logs.rmdir()
    # A run in which no check passed has verified nothing, so it fails too.
    return int(any(counts[name] for name in faults) or not counts[judge.GREEN])


if __name__ == "__main__":
    sys.exit(main())
