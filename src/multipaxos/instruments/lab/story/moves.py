"""
The moves that a reader of the interactive tutorial can make, such as crashing a server.

A scene lists the messages in flight (``under_way``) and partitions (``walls``).
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any, TypeAlias

from multipaxos.chain.effects import Timer
from multipaxos.instruments.lab.story.labels import CUSTOMER_NAMES
from multipaxos.instruments.lab.story.scene import StoryScene
from multipaxos.instruments.lab.story.story_run import StoryRun

TIMER_BUTTON_LABELS = {
    Timer.BACKOFF: "Try again",
    Timer.RETRANSMIT: "Try again",
    Timer.TAKEOVER: "Take over",  # Finish the round of a silent proposer.
}
"""The timers that a reader may fire early, and their buttons' labels."""
WIPE_SERVERS_MIN = 3

MoveMenus: TypeAlias = dict[str, list[list[str]]]
"""The label and the name of each move, by the name of a server or ``#`` and a message's number."""


@dataclass(frozen=True, slots=True)
class Move:
    """A move: its button's *label*, its *caption* once made, and its simulator *commands*."""

    verb: str
    label: str
    caption: str
    commands: tuple[str, ...]


def possible_moves(run: StoryRun, scene: StoryScene) -> dict[str, Move]:
    """Return all moves that are possible in *scene*, by name: ``crash B``, ``lose #12``."""
    moves_by_target = {uid: _server_moves(run, scene, uid) for uid in scene["servers"]}
    moves_by_target |= {
        f"#{message['id']}": _message_moves(run, scene, message) for message in scene["under_way"]
    }
    return {
        f"{move.verb} {target}": move
        for target, target_moves in moves_by_target.items()
        for move in target_moves
    }


def move_menus(run: StoryRun, scene: StoryScene) -> MoveMenus:
    """Return the moves in *scene* as the page shows them."""
    menus: MoveMenus = {}
    for name, move in possible_moves(run, scene).items():
        menus.setdefault(name.split()[-1], []).append([move.label, name])
    return menus


def can_arrive(run: StoryRun, scene: StoryScene, message: Mapping[str, Any]) -> bool:
    """Return whether no partition blocks *message*, and its receiver is not paused."""
    is_connected = run.stage.cluster.network.wires.carry(message["from"], message["to"])
    return is_connected and scene["servers"][message["to"]]["status"] != "asleep"


def _message_moves(run: StoryRun, scene: StoryScene, message: Mapping[str, Any]) -> Iterator[Move]:
    selector = f"#{message['id']}"
    description = f"the message from {message['from']} to {message['to']}"
    if can_arrive(run, scene, message):
        deliver = f"deliver {selector}"
        yield Move("deliver", "Deliver it", f"You delivered {description}.", (deliver,))
        copy = (f"duplicate {selector}", deliver)
        yield Move("copy", "Deliver a copy", f"You delivered a copy of {description}.", copy)
    if not message.get("held"):
        yield Move("hold", "Hold it back", f"You held back {description}.", ())
    yield Move("lose", "Lose it", f"You lost {description}.", (f"drop {selector}",))


def _server_moves(run: StoryRun, scene: StoryScene, uid: str) -> Iterator[Move]:
    status = scene["servers"][uid]["status"]
    restart = f"restart {uid}"
    if status == "down":
        yield Move("restart", "Restart it", f"You restarted {uid}.", (restart,))
        # No protocol survives the loss of most disks, so the reader may wipe one.
        if len(scene["servers"]) >= WIPE_SERVERS_MIN and not run.observer.history.wiped:
            caption = f"You restarted {uid} with an empty disk."
            yield Move("wipe", "Restart it with an empty disk", caption, (f"wipe {uid}", restart))
        return
    yield Move("crash", "Crash it", f"You crashed {uid}.", (f"crash {uid}",))
    if status == "asleep":
        yield Move("wake", "Wake it", f"You woke {uid}.", (f"resume {uid}",))
    else:
        yield Move("pause", "Pause it", f"You paused {uid}.", (f"pause {uid}",))
        yield from _client_moves(run, scene, uid)
        yield from _timer_moves(run, scene, uid)
    if "walls" in scene:
        yield Move("heal", "Heal the network", "You healed the network.", ("heal",))


def _client_moves(run: StoryRun, scene: StoryScene, uid: str) -> Iterator[Move]:
    used_values = {call.command[-1] for call in run.stage.cluster.calls.values()}
    used_values |= {order["value"] for order in scene["orders"]}
    value = next((value for value in CUSTOMER_NAMES if value not in used_values), None)
    if value is not None:
        caption = f"Customer {value} orders from {uid}."
        yield Move("order", f"Order a ticket for {value}", caption, (f"propose {uid} {value}",))
    # An order has "told" once it is answered, and "orphaned" if its server lost it in a crash.
    is_reading = any(order["value"] == "read" and "told" not in order for order in scene["orders"])
    is_multi_decree = "has_slots" in scene
    if is_multi_decree and not is_reading:
        caption = f"You asked {uid} who bought last."
        yield Move("read", "Ask who bought last", caption, (f"read {uid}",))
    for order in scene["orders"]:
        value = order["value"][0]
        if order.get("orphaned") and value in CUSTOMER_NAMES:
            retry_commands = (f"propose {uid} {value} as {order['id']}",)
            caption = f"Customer {value} sends the same order to {uid}."
            label = f"Send the order of {value} again"
            yield Move(f"resend {value}", label, caption, retry_commands)


def _timer_moves(run: StoryRun, scene: StoryScene, uid: str) -> Iterator[Move]:
    server = run.stage.cluster.servers[uid]
    running = (timer for timer in TIMER_BUTTON_LABELS if server.true_seconds_left(timer) > 0)
    timer = next(running, None)
    # A single-decree scene shows only slot 1; "at" is the slot that the server has reached.
    if timer is not None and ("has_slots" in scene or scene["servers"][uid]["at"] == 1):
        fire = (f"fire {uid} {timer.value}",)
        yield Move("hurry", TIMER_BUTTON_LABELS[timer], f"{uid} has waited long enough.", fire)
