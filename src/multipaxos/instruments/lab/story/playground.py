"""
Apply a reader's moves to a frame of the interactive tutorial, and simulate what follows.

Directives are annotations of a frame in the tutorial's source.
"""

import math
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

from multipaxos.instruments.lab.script import ScriptLine
from multipaxos.instruments.lab.story.chapter import Frame, StoryError
from multipaxos.instruments.lab.story.moves import can_arrive, move_menus, possible_moves
from multipaxos.instruments.lab.story.narration import (
    CHALLENGE_CHECKS,
    SceneChange,
    describe_move_result,
    describe_step,
    describe_uneventful_step,
)
from multipaxos.instruments.lab.story.scene import StoryScene
from multipaxos.instruments.lab.story.story_run import StoryRun, Transition, waiting_customers

MOVES_MAX = 100
RUN_MOVE = "run"
SOLVE_MOVE = "solve"
AUTO_RUN_SUFFIX = ", run"
"""Marks a move after which the protocol continues by itself."""
AUTO_RUN_SECONDS_MAX = 12.0
"""How long the protocol may run on: enough for a lease to end, and for a server to catch up."""
TRANSITIONS_MAX = 50
"""A run stops after this many changes to the picture, even if the servers are not idle."""


def is_drawn(message: Mapping[str, Any]) -> bool:
    """Return whether to draw *message*. Votes are broadcast, which would crowd the picture."""
    # A proposal number ends with its proposer's name. "held" means that the reader delays it.
    is_to_non_proposer = message["kind"] == "Accepted" and message["number"][-1] != message["to"]
    return not is_to_non_proposer or "held" in message


class Playground:
    """A run that the reader controls, from one frame on."""

    def __init__(self, run: StoryRun, frame: Frame) -> None:
        """Take over *run*, and submit the requests of the customers waiting in *frame*."""
        self._run = run
        self._frame = frame
        self._held_message_ids: set[int] = set()
        self._transitions: list[Transition] = []
        """The steps of the newest move."""
        for uid, value in waiting_customers(frame):
            run.execute(ScriptLine(command=f"propose {uid} {value}"))

    def apply_moves(self, names: Sequence[str]) -> dict[str, Any]:
        """Apply the named moves; return the last move's result as JSON data. Raises StoryError."""
        if not 0 < len(names) <= MOVES_MAX:
            raise StoryError(f"A picture takes 1 to {MOVES_MAX} moves. Start over.")
        for name in names[:-1]:
            self._apply_move(name)
        before = self._current_scene()
        event_count = self._run.event_count
        caption = self._apply_move(names[-1])
        change = self._change_since(before, event_count)
        # The directive "dare" names a goal for the reader to reach.
        challenge = "".join(self._frame.directive_arguments("dare"))
        has_run = names[-1].endswith((RUN_MOVE, SOLVE_MOVE))
        is_won = bool(challenge and CHALLENGE_CHECKS[challenge](change))
        transitions = [Transition(scene=before), *self._transitions, Transition(scene=change.after)]
        if is_won:
            # Messages that play no part in the win would hide the stars that mark chosen values.
            delivered_ids = {
                message["id"] for transition in transitions for message in transition.moved
            }
            to_clean = transitions if names[-1] == SOLVE_MOVE else transitions[-1:]
            for transition in to_clean:
                scene = transition.scene
                scene["under_way"] = [
                    message for message in scene["under_way"] if message["id"] in delivered_ids
                ]
        initial, *drawn = map(self._keep_drawn_messages, transitions)
        return {
            "caption": caption,
            "words": describe_move_result(change, challenge, has_run=has_run),
            "is_told": has_run,
            "is_won": is_won,
            "since": initial.scene,
            "beats": [transition.to_json() for transition in drawn],  # The steps to animate.
            "offers": move_menus(self._run, change.after),  # The moves that are possible next.
        }

    def _apply_move(self, name: str) -> str:
        """Make a move, and return its caption."""
        self._transitions.clear()
        caption, commands = self._resolve_move(name.removesuffix(AUTO_RUN_SUFFIX))
        self._run.add_caption(caption)
        if name.startswith("hold "):
            _, _, message_id = name.removesuffix(AUTO_RUN_SUFFIX).partition("#")
            self._held_message_ids.add(int(message_id))
        if name.startswith(("read ", "order ")) and not self._run.observer.is_single_decree:
            self._run.observer.forget_answers()
        if name.endswith(RUN_MOVE):
            commands = (*commands, RUN_MOVE)
        for command in commands:
            if command == RUN_MOVE:
                self._run_until_idle()
            else:
                self._execute(command, is_reader_move=True)
        return caption

    def _resolve_move(self, name: str) -> tuple[str, Sequence[str]]:
        if name == RUN_MOVE:
            return "You let it run.", ()
        solution = self._frame.directive_arguments("solution")
        if name == SOLVE_MOVE and solution:
            return "Here is one way.", "; ".join(solution).split("; ")
        move = possible_moves(self._run, self._current_scene()).get(name)
        if move is None:
            raise StoryError("That move is not possible in this picture.")
        return move.caption, move.commands

    def _execute(self, command: str, *, is_reader_move: bool = False) -> None:
        """Execute *command*. Narrate it if it is eventful, or if the reader requested it."""
        before = self._current_scene()
        event_count = self._run.event_count
        transition = self._run.execute_and_observe(ScriptLine(command=command))
        if transition is None:
            return
        change = self._change_since(before, event_count)
        narration = describe_step(change)
        if not narration and is_reader_move:
            narration = describe_uneventful_step(change)
        # The directive "bite" gives an invariant's id, and the text to show if it is violated.
        directive = "".join(self._frame.directive_arguments("bite"))
        invariant, _, violation_text = directive.partition(" ")
        violated = (fields["name"].split()[0] for _, fields in change.events_of_kind("violated"))
        if invariant not in violated:
            violation_text = ""
        self._transitions.append(
            replace(transition, scene=change.after, words=narration, bite=violation_text)
        )

    def _change_since(self, before: StoryScene, event_count: int) -> SceneChange:
        run = self._run
        uses_simple_words = self._frame.view == "tickets"  # This view avoids the terms of Paxos.
        return SceneChange(
            before,
            self._current_scene(),
            run.stage.events[event_count:],
            run.observer.history,
            uses_simple_words,
        )

    def _current_scene(self) -> StoryScene:
        scene = self._run.observer.current_scene()
        in_flight = []
        for message in scene["under_way"]:
            if message["id"] in self._held_message_ids:
                in_flight.append(message | {"held": True})
            else:
                in_flight.append(message)
        return scene | {"under_way": in_flight}

    def _keep_drawn_messages(self, transition: Transition) -> Transition:
        delivered = list(filter(is_drawn, transition.moved))
        lost = list(filter(is_drawn, transition.lost))
        in_flight = list(filter(is_drawn, transition.scene["under_way"]))
        return replace(
            transition,
            moved=delivered,
            lost=lost,
            scene=transition.scene | {"under_way": in_flight},
        )

    # -- automatic delivery ------------------------------------------------------------------------

    def _run_until_idle(self) -> None:
        """Deliver messages and advance time, until the servers are idle or stuck."""
        time = self._run.stage.cluster.time
        deadline = time.now + AUTO_RUN_SECONDS_MAX
        self._deliver_all()
        while len(self._transitions) < TRANSITIONS_MAX and not self._is_idle():
            seconds = self._seconds_to_next_timer()
            if time.now + seconds > deadline:
                break
            before = self._current_scene()
            transition_count = len(self._transitions)
            self._execute(f"advance {math.ceil(seconds * 1000)}ms")
            self._deliver_all()
            if _durable_states(self._current_scene()) == _durable_states(before):
                # A retry that changed nothing is not worth watching.
                del self._transitions[transition_count:]

    def _deliver_all(self) -> None:
        """Deliver all messages, oldest first, in batches of the same type and proposal number."""
        while len(self._transitions) < TRANSITIONS_MAX:
            scene = self._current_scene()
            not_held = [message for message in scene["under_way"] if "held" not in message]
            deliverable = [message for message in not_held if can_arrive(self._run, scene, message)]
            if not deliverable:
                self._drop_repeats(not_held)
                return
            kinds = [(message["kind"], message.get("number")) for message in deliverable]
            batch = [
                message
                for message, kind in zip(deliverable, kinds, strict=True)
                if kind == kinds[0]
            ]
            self._execute(f"deliver {_message_selectors(batch)}")

    def _drop_repeats(self, stuck: Sequence[Mapping[str, Any]]) -> None:
        """Of the messages that cannot arrive, keep only the newest between any two servers."""
        newest = {
            (message["from"], message["to"]): message for message in stuck if is_drawn(message)
        }
        if older := [message for message in stuck if message not in newest.values()]:
            self._execute(f"drop {_message_selectors(older)}")

    def _is_idle(self) -> bool:
        scene = self._current_scene()
        awake = {uid: entry for uid, entry in scene["servers"].items() if entry["status"] == "up"}
        # Skip requests that were answered ("told") or lost in a crash ("orphaned").
        waiting = (entry for entry in scene["orders"] if not entry.keys() & {"told", "orphaned"})
        if any(order["at"] in awake for order in waiting):
            return False
        if any("accepted" in server for server in awake.values()):
            return False
        if self._run.stage.setup.master:
            # Wait until a master holds a valid lease.
            return any(server.get("trusts") for server in awake.values())
        log_positions = {server["at"] for server in awake.values()}
        return len(log_positions) <= 1

    def _seconds_to_next_timer(self) -> float:
        awake = (server for server in self._run.stage.cluster.live() if not server.gate.is_paused)
        remaining = (server.true_seconds_left(timer) for server in awake for timer in server.timers)
        return min((seconds for seconds in remaining if seconds > 0), default=math.inf)


def _message_selectors(messages: Sequence[Mapping[str, Any]]) -> str:
    return ", ".join(f"#{message['id']}" for message in messages)


def _durable_states(scene: StoryScene) -> list[list[object]]:
    # "at" is the position in the log, and "voteless" marks a server that may not vote.
    parts = ("at", "promised", "accepted", "voteless")
    return [[server.get(part) for part in parts] for server in scene["servers"].values()]
