"""
The sliders of the story.

Each position reruns a frame on a simulated cluster, ``run.stage``, with another parameter.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace

from multipaxos.instruments.lab.script import ScriptLine
from multipaxos.instruments.lab.story.chapter import Frame
from multipaxos.instruments.lab.story.story_run import StoryRun

ROUNDS_MAX = 8
DELAY_MS = 10
ACCEPT_DELAY_MS = 30
"""An Accept is slower than other messages, so that a duelling proposer's Prepare overtakes it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Slider:
    """
    A slider with a *label*, and *values* in a *unit*.

    *replay* replays a run that consists of one frame, with a value. *describe* says how that ended.
    """

    label: str
    unit: str
    values: Sequence[int]
    replay: Callable[[StoryRun, Frame, int], StoryRun]
    describe: Callable[[StoryRun], str]


def _replay_with_slow_clock(run: StoryRun, frame: Frame, percent: int) -> StoryRun:
    clock_command = f"clock A {1 - percent / 100:g}"  # Sets the clock rate of server A.
    commands = [
        replace(line, command=clock_command) if line.command.startswith("clock ") else line
        for line in frame.commands
    ]
    return run.replay([replace(frame, commands=commands)])


def _describe_clock(run: StoryRun) -> str:
    client_requests = run.observer.current_scene()["orders"]
    read = client_requests[-1]
    if "told" in read:  # The read was answered.
        return f"A still trusts its lease, and answers {read['told']}: out of date!"
    return "A sees that its lease is over, and does not answer alone."


def _replay_with_backoff(run: StoryRun, frame: Frame, milliseconds: int) -> StoryRun:
    seconds = milliseconds / 1000
    settings = [
        ScriptLine(command=f"set backoff_seconds_{bound} {seconds}") for bound in ("min", "max")
    ]
    run = run.replay([frame], settings)
    while True:
        scene = run.observer.current_scene()
        # "asked" lists the proposal ids used so far.
        if scene["chosen"] or len(scene["asked"]) >= ROUNDS_MAX:
            break
        undelivered = list(run.stage.cluster.manual.held)
        for envelope in undelivered:
            is_slow = type(envelope.message).__name__ == "Accept"
            delay_ms = ACCEPT_DELAY_MS if is_slow else DELAY_MS
            message_id = run.stage.delivery.number(envelope)
            run.execute(ScriptLine(command=f"delay #{message_id} {delay_ms}ms"))
        run.execute(ScriptLine(command="steps 1"))  # Runs the next timer or delivery.
    run.execute(ScriptLine(command="hold"))  # Stops delivering messages.
    return run


def _describe_backoff(run: StoryRun) -> str:
    scene = run.observer.current_scene()
    rounds = len(scene["asked"])
    milliseconds = round(1000 * run.stage.cluster.time.now)
    if not scene["chosen"]:
        return f"After {rounds} tries the duel is still on."
    return f"{scene['chosen'][0]['value']} is chosen after {rounds} tries and {milliseconds} ms."


SLIDERS: Mapping[str, Slider] = {
    "clock": Slider(
        label="The clock of A is slow by",
        unit="%",
        values=range(11),
        replay=_replay_with_slow_clock,
        describe=_describe_clock,
    ),
    "backoff": Slider(
        label="Wait at random, up to",
        unit="ms",
        values=range(0, 45, 5),
        replay=_replay_with_backoff,
        describe=_describe_backoff,
    ),
}
