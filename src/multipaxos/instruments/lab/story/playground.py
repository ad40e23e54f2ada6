"""The reader's hand in a picture: make a move, and let the real protocol go on from there."""

import math
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

from multipaxos.instruments.lab.story.chapter import Frame, StoryError
from multipaxos.instruments.lab.story.moves import can_arrive, moves, offers
from multipaxos.instruments.lab.story.outcome import GOALS, Change, outcome
from multipaxos.instruments.lab.story.playing import Beat, Playing, arrivals
from multipaxos.instruments.lab.story.scene import Scene

MOVES_MAX = 100
RUN, SOLVE = "run", "solve"
AND_RUN = ", run"
"""Follows a move after which the protocol goes on by itself."""
PATIENCE_SECONDS = 12.0
"""How long the protocol may run on: enough for a lease to end, and for a server to catch up."""
BEATS_MAX = 30
"""A run stops after so many changes to the picture, even if it has not come to rest."""


def is_drawn(message: Mapping[str, Any]) -> bool:
    """Tell whether to draw *message*. Votes go to everybody, which would crowd the picture."""
    is_to_bystander = message["kind"] == "Accepted" and message["number"][-1] != message["to"]
    return not is_to_bystander or "held" in message


class Playground:
    """
    A run that the reader controls, from one frame on.

    State: *held* has the numbers of the messages held back, and *beats* the steps of the newest
    move.
    """

    def __init__(self, run: Playing, frame: Frame) -> None:
        """Take over *run*. Customers who stand in the picture place their orders."""
        self._run = run
        self._frame = frame
        self._held: set[int] = set()
        self._beats: list[Beat] = []
        for uid, value in arrivals(frame):
            run.perform(f"propose {uid} {value}")

    def touch(self, names: Sequence[str]) -> dict[str, Any]:
        """Make the moves of these *names*; return the last as plain data. Raises StoryError."""
        if not 0 < len(names) <= MOVES_MAX:
            raise StoryError(f"A picture takes 1 to {MOVES_MAX} moves. Start over.")
        for name in names[:-1]:
            self._make(name)
        before, events = self._look(), self._run.events
        caption = self._make(names[-1])
        after = self._look()
        change = Change(
            before, after, self._run.stage.events[events:], self._run.onlooker.past.choices
        )
        dare = "".join(self._frame.pointed("dare"))
        has_run, is_shop = names[-1].endswith(RUN), self._frame.view == "tickets"
        is_won = bool(dare and GOALS[dare](change))
        # Messages in flight would cover the stars of a won dare.
        last = Beat(moved=(), lost=(), scene=after | {"under_way": []} if is_won else after)
        return {
            "caption": caption,
            "words": outcome(change, dare=dare, has_run=has_run, is_shop=is_shop),
            "is_won": is_won,
            "since": self._drawn(Beat(moved=(), lost=(), scene=before)).scene,
            "beats": [self._drawn(beat).plain() for beat in (*self._beats, last)],
            "offers": offers(self._run, after),
        }

    def _make(self, name: str) -> str:
        """Make a move, and return its caption."""
        self._beats.clear()
        caption, commands = self._meaning(name.removesuffix(AND_RUN))
        self._run.caption(caption)
        if name.startswith("hold "):
            self._held.add(int(name.removesuffix(AND_RUN).partition("#")[2]))
        if name.startswith(("read ", "order ")) and not self._run.onlooker.one_ticket:
            self._run.onlooker.forget_answers()
        for command in commands:
            self._do(command)
        if name.endswith(RUN):
            self._run_on()
        return caption

    def _meaning(self, name: str) -> tuple[str, Sequence[str]]:
        solution = "; ".join(self._frame.pointed("solution"))
        if name == RUN:
            return "You let it run.", ()
        if name == SOLVE and solution:
            return "Here is one way.", solution.split("; ")
        move = moves(self._run, self._look()).get(name)
        if move is None:
            raise StoryError("That move is not possible in this picture.")
        return move.caption, move.commands

    def _do(self, command: str) -> None:
        beat = self._run.beat(command)
        if beat is not None:
            self._beats.append(beat)

    def _look(self) -> Scene:
        return self._marked(self._run.onlooker.look())

    def _marked(self, scene: Scene) -> Scene:
        under_way = [m | {"held": True} if m["id"] in self._held else m for m in scene["under_way"]]
        return scene | {"under_way": under_way}

    def _drawn(self, beat: Beat) -> Beat:
        scene = self._marked(beat.scene)
        return replace(
            beat,
            moved=tuple(filter(is_drawn, beat.moved)),
            lost=tuple(filter(is_drawn, beat.lost)),
            scene=scene | {"under_way": list(filter(is_drawn, scene["under_way"]))},
        )

    # -- running on --------------------------------------------------------------------------------

    def _run_on(self) -> None:
        """Deliver messages and let time pass, until the servers are at rest or stuck."""
        time = self._run.stage.cluster.time
        end = time.now + PATIENCE_SECONDS
        self._deliver_all()
        while len(self._beats) < BEATS_MAX and not self._is_at_rest():
            seconds = self._until_next_timer()
            if time.now + seconds > end:
                break
            before, beats = self._look(), len(self._beats)
            self._do(f"advance {math.ceil(seconds * 1000)}ms")
            self._deliver_all()
            if _disks(self._look()) == _disks(before):
                del self._beats[beats:]  # A retry that changed nothing is not worth watching.

    def _deliver_all(self) -> None:
        """Deliver in waves: all that is in flight, then all that this has caused."""
        while len(self._beats) < BEATS_MAX:
            scene = self._look()
            free = [message for message in scene["under_way"] if "held" not in message]
            wave = [message for message in free if can_arrive(self._run, scene, message)]
            if not wave:
                self._drop_repeats(free)
                return
            self._do(f"deliver {_numbers(wave)}")

    def _drop_repeats(self, stuck: Sequence[Mapping[str, Any]]) -> None:
        """Of the messages that cannot arrive, keep only the newest between any two servers."""
        newest = {(one["from"], one["to"]): one for one in stuck if is_drawn(one)}
        if older := [one for one in stuck if one not in newest.values()]:
            self._do(f"drop {_numbers(older)}")

    def _is_at_rest(self) -> bool:
        scene = self._look()
        awake = {uid: one for uid, one in scene["servers"].items() if one["status"] == "up"}
        waiting = (one for one in scene["orders"] if not one.keys() & {"told", "orphaned"})
        if any(order["at"] in awake for order in waiting):
            return False
        if any("accepted" in server for server in awake.values()):
            return False
        if self._run.stage.setup.master:
            return any(server.get("trusts") for server in awake.values())
        return len({server["at"] for server in awake.values()}) <= 1

    def _until_next_timer(self) -> float:
        awake = (server for server in self._run.stage.cluster.live() if not server.gate.closed)
        left = (server.true_seconds_left(timer) for server in awake for timer in server.timers)
        return min((seconds for seconds in left if seconds > 0), default=math.inf)


def _numbers(messages: Sequence[Mapping[str, Any]]) -> str:
    return ", ".join(f"#{message['id']}" for message in messages)


def _disks(scene: Scene) -> list[list[object]]:
    parts = ("at", "promised", "accepted", "voteless")
    return [[server.get(part) for part in parts] for server in scene["servers"].values()]
