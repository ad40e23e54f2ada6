"""The story's sliders. Each position is a run of the real protocol, played in advance."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace

from multipaxos.instruments.lab.script import Line
from multipaxos.instruments.lab.story.chapter import Frame
from multipaxos.instruments.lab.story.playing import Playing

TRIES_MAX = 8
TRAVEL_MS, ACCEPT_TRAVEL_MS = 10, 30
"""In the duel, an Accept is slower than other messages, so that a rival's Prepare overtakes it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Slider:
    """
    A slider with a *label*, and *values* in a *unit*.

    *play* replays a run that consists of one frame, with a value. *describe* says how that ended.
    """

    label: str
    unit: str
    values: Sequence[int]
    play: Callable[[Playing, Frame, int], Playing]
    describe: Callable[[Playing], str]


def _play_clock(run: Playing, frame: Frame, percent: int) -> Playing:
    rate = f"clock A {1 - percent / 100:g}"
    commands = [
        replace(line, command=rate) if line.command.startswith("clock ") else line
        for line in frame.commands
    ]
    return run.replayed([replace(frame, commands=commands)])


def _describe_clock(run: Playing) -> str:
    read = run.onlooker.look()["orders"][-1]
    if "told" in read:
        return f"A still trusts its lease, and answers {read['told']}: out of date!"
    return "A sees that its lease is over, and does not answer alone."


def _play_backoff(run: Playing, frame: Frame, milliseconds: int) -> Playing:
    seconds = milliseconds / 1000
    settings = [Line(command=f"set backoff_seconds_{end} {seconds}") for end in ("min", "max")]
    run = run.replayed([frame], settings)
    while not (scene := run.onlooker.look())["chosen"] and len(scene["asked"]) < TRIES_MAX:
        for envelope in list(run.stage.cluster.manual.held):
            is_slow = type(envelope.message).__name__ == "Accept"
            travel = ACCEPT_TRAVEL_MS if is_slow else TRAVEL_MS
            run.perform(Line(command=f"delay #{run.stage.delivery.number(envelope)} {travel}ms"))
        run.perform(Line(command="steps 1"))
    run.perform(Line(command="hold"))
    return run


def _describe_backoff(run: Playing) -> str:
    scene = run.onlooker.look()
    tries, milliseconds = len(scene["asked"]), round(1000 * run.stage.cluster.time.now)
    if not scene["chosen"]:
        return f"After {tries} tries the duel is still on."
    return f"{scene['chosen'][0]['value']} is chosen after {tries} tries and {milliseconds} ms."


SLIDERS: Mapping[str, Slider] = {
    "clock": Slider(
        label="The clock of A is slow by",
        unit="%",
        values=range(11),
        play=_play_clock,
        describe=_describe_clock,
    ),
    "backoff": Slider(
        label="Wait at random, up to",
        unit="ms",
        values=range(0, 45, 5),
        play=_play_backoff,
        describe=_describe_backoff,
    ),
}
