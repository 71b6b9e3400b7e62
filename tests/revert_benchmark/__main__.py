"""Reverts common mistakes after later writes by an ORM, and counts the recovered rows."""

import shutil
import sys
from argparse import ArgumentParser, Namespace, RawDescriptionHelpFormatter
from collections import Counter, defaultdict
from itertools import product, starmap
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from textwrap import indent

from . import large, models
from .case import RECORD, Case

COUNTS = {
    "cases": "mistakes",
    "at once": "of them, those that `revert` took back",
    "with file": "those that needed --conflicts",
    "dead ends": "those that neither command took back",
    "in file": "rows in the files of conflicts",
    "totals": "of them, orders whose total is not the sum of their lines",
    "wrong": "rows that are wrong and not in the file, or that a refusal has changed",
    "to repeat": "further such rows, which a repeat of the file's statements makes right",
    "lost": "rows that have lost a later write",
    "broken": "failed checks of integrity, foreign keys, other totals, schema and doubled rows",
    "beside": "writes that were sent during the reverts",
}
SHARES = {
    "untouched": "what came back of the mistakes' rows that no later write was meant for",
    "free": "the same without rows whose key was taken, parent is gone, or child is new",
}
FAULTS = ("dead ends", "wrong", "lost", "broken")
SAVES = ["changed", "all"]


def parse_options() -> Namespace:
    parser = ArgumentParser(
        prog="scripts/bench/revert",
        description=__doc__,
        epilog="\n".join(f"{name:11}{text}" for name, text in (COUNTS | SHARES).items()),
        formatter_class=RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add("programs", type=full_path, help="the folder of quorlite and quorlited")
    add("--mistake", type=names, help=f"some of {', '.join(models.MISTAKES)}")
    add("--later", type=numbers, default=[20, 200, 2000], help="writes (default: 20,200,2000)")
    add("--saves", type=names, default=SAVES, help="the columns of a save (default: changed,all)")
    add("--seeds", type=numbers, default=[1], help="such as 1,2,3 (default: 1)")
    add("--writer", type=int, default=0, metavar="N", help="up to N writes during each revert")
    add("--keep", type=full_path, help="a folder of cases before their revert; reused if there")
    add("--results", type=full_path, help="a new folder for the cases after their revert")
    add("--large", action="store_true", help="time large reverts; the mistakes are delete,update")
    add("--sales", type=int, default=500_000, help="with --large (default: 500000)")
    add("--memory", type=names, default=["default", "64M"], help="with --large (default,64M)")
    add("--rounds", type=int, default=3, help="with --large (default: 3)")
    options = parser.parse_args()
    known = list(large.MISTAKES if options.large else models.MISTAKES)
    options.mistake = options.mistake or known
    if unknown := (set(options.mistake) - set(known)) | (set(options.saves) - set(SAVES)):
        parser.error(f"unknown: {', '.join(sorted(unknown))}")
    if min(options.sales, options.rounds) < 1:
        parser.error("--sales and --rounds must be at least 1")
    if options.results and options.results.exists():
        parser.error(f"{options.results} exists: name a new folder")
    if not all((options.programs / name).is_file() for name in ("quorlite", "quorlited")):
        parser.error(f"{options.programs} lacks the programs: run cargo build --release")
    return options


def full_path(text: str) -> Path:
    return Path(text).resolve()


def names(text: str) -> list[str]:
    return text.split(",")


def numbers(text: str) -> list[int]:
    return [int(name) for name in names(text)]


def cells(counts: Counter[str]) -> dict[str, str]:
    shown = {name: str(counts[name]) for name in COUNTS}
    for name in SHARES:
        rows = counts[f"{name} back"] + counts[f"{name} not back"]
        # Rounded down, so that 100 % means all.
        shown[name] = f"{1000 * counts[f'{name} back'] // rows / 10} %" if rows else "-"
    return shown


def run_case(options: Namespace, case: Case, folder: Path) -> Counter[str]:
    kept = options.keep and options.keep / str(case)
    if kept and (kept / RECORD).exists():
        shutil.copytree(kept, folder, dirs_exist_ok=True)
    else:
        case.prepare(options.programs, folder)
        if kept:
            shutil.copytree(folder, kept)
    try:
        counts, notes = case.judge(options.programs, folder, options.writer)
    finally:
        if options.results:
            shutil.copytree(folder, options.results / str(case))
    shown = [f"{name} {n}" for name, n in cells(counts).items() if n != "0" and name != "cases"]
    print(f"{case}: {', '.join(shown)}", indent("\n".join(notes), "  "), sep="\n")
    return counts


def run_cases(options: Namespace) -> bool:
    sums: dict[tuple[int, str], Counter[str]] = defaultdict(Counter)
    for case in starmap(
        Case, product(options.later, options.saves, options.mistake, options.seeds)
    ):
        with TemporaryDirectory() as folder:
            sums[case.later, case.saves] += run_case(options, case, Path(folder))
    table = [["later", "saves", *COUNTS, *SHARES]]
    table += [[str(later), saves, *cells(it).values()] for (later, saves), it in sums.items()]
    widths = [max(map(len, column)) for column in zip(*table, strict=True)]
    print("", *("  ".join(map(str.rjust, row, widths)) for row in table), sep="\n")
    return not any(counts[name] for counts in sums.values() for name in FAULTS)


def run_large(options: Namespace) -> bool:
    with TemporaryDirectory() as folder:
        shop = Path(folder, "shop.db")
        large.create(shop, options.sales, Random(options.seeds[0]))
        runs = product(options.mistake, options.memory)
        return all([large.compare(options.programs, shop, *run, options.rounds) for run in runs])


if __name__ == "__main__":
    chosen = parse_options()
    sys.exit(not (run_large if chosen.large else run_cases)(chosen))
