"""A thawed class makes the same objects as the frozen one."""

import subprocess
import sys
from dataclasses import dataclass, field, replace

import pytest

from multipaxos.runtime.thawing import thaw


def test_a_thawed_class_keeps_its_defaults_checks_equality_and_hash() -> None:
    """Objects from before and after are interchangeable."""

    @dataclass(frozen=True, slots=True, kw_only=True)
    class Vote:
        number: int
        name: str = "A"
        others: tuple[str, ...] = field(default_factory=tuple)

        def __post_init__(self) -> None:
            assert self.number > 0, "numbers are positive"

    before = Vote(number=1)

    thaw(Vote)

    assert {before, Vote(number=1), replace(Vote(number=2), number=1)} == {before}
    assert (Vote(number=1).name, Vote(number=1).others) == ("A", ())
    assert Vote.__setattr__ is object.__setattr__
    with pytest.raises(AssertionError, match="numbers are positive"):
        Vote(number=0)
    with pytest.raises(TypeError):
        Vote(1)  # type: ignore[call-arg]


def test_a_simulated_run_is_the_same_with_the_protocol_thawed() -> None:
    """Event by event. It takes a process of its own, because thawing cannot be undone."""
    program = """
from multipaxos.chain.messages import Envelope
from multipaxos.instruments.simulation.random_run import RandomRun, RunPlan
from multipaxos.runtime.thawing import thaw_protocol

def events():
    run = RandomRun(RunPlan(seed=3, faults="rough", master=True, seconds=10, traced=True))
    run.play()
    return run.cluster.trace.events

frozen = events()
thaw_protocol()
print(Envelope.__setattr__ is object.__setattr__, events() == frozen, len(frozen) > 500)
"""

    done = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, check=True
    )

    assert done.stdout.split() == ["True"] * 3
