"""The registry of the scenario test's steps.

To add a step, write a function with `@step()` in acts.py or mishaps.py. A step starts with a
cluster that has no alarms. It must keep `world.truth` (the expected rows) up to date, and leave all
members running and all disks mounted. If an alarm is then expected, the step returns the cause.
judge.py checks the cluster after each step.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from random import Random

from .setups import SETUPS, Setup
from .world import World

Action = Callable[[World], str | None]


@dataclass(frozen=True)
class Step:
    name: str
    action: Action
    setups: tuple[Setup, ...]
    weight: int


STEPS: list[Step] = []


def step(*setups: Setup, weight: int = 1) -> Callable[[Action], Action]:
    """Adds a step for these set-ups, or else for all."""

    def add(action: Action) -> Action:
        STEPS.append(Step(action.__name__, action, setups or SETUPS, weight))
        return action

    return add


def deal(setup: Setup, names: list[str], dice: Random) -> Iterator[Step]:
    """Yields the named steps in shuffled rounds, so that even a short run has most kinds."""
    chosen = [step for step in STEPS if setup in step.setups and step.name in names]
    deck = [step for step in chosen for _ in range(step.weight)]
    while deck:
        dice.shuffle(deck)
        yield from deck
