"""What a reader may do to a server or a message in a picture."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any, TypeAlias

from multipaxos.chain.effects import Timer
from multipaxos.instruments.lab.story.playing import Playing
from multipaxos.instruments.lab.story.scene import Scene
from multipaxos.instruments.lab.story.words import VALUES

IMPATIENCE = {
    Timer.BACKOFF: "Try again",
    Timer.RETRANSMIT: "Try again",
    Timer.TAKEOVER: "Take over",
}
"""The timers that a reader may cut short, and the words on their buttons."""
SERVERS_TO_SPARE_A_DISK = 3

Offers: TypeAlias = dict[str, list[list[str]]]
"""The label and the name of each move, by the name of a server or ``#`` and a message's number."""


@dataclass(frozen=True, slots=True)
class Move:
    """A move: its *verb*, its button's *label*, its *caption* once made, and its *commands*."""

    verb: str
    label: str
    caption: str
    commands: tuple[str, ...]


def moves(run: Playing, scene: Scene) -> dict[str, Move]:
    """Return all moves that are possible in *scene*, by name: ``crash B``, ``lose #12``."""
    found = {uid: _of_server(run, scene, uid) for uid in scene["servers"]}
    found |= {f"#{one['id']}": _of_message(run, scene, one) for one in scene["under_way"]}
    return {f"{move.verb} {target}": move for target, some in found.items() for move in some}


def offers(run: Playing, scene: Scene) -> Offers:
    """Return the moves in *scene* as the page shows them."""
    offered: Offers = {}
    for name, move in moves(run, scene).items():
        offered.setdefault(name.split()[-1], []).append([move.label, name])
    return offered


def can_arrive(run: Playing, scene: Scene, message: Mapping[str, Any]) -> bool:
    """Tell whether *message* can get through, to a server that is not asleep."""
    is_open = run.stage.cluster.network.wires.carry(message["from"], message["to"])
    return is_open and scene["servers"][message["to"]]["status"] != "asleep"


def _of_message(run: Playing, scene: Scene, message: Mapping[str, Any]) -> Iterator[Move]:
    number, it = f"#{message['id']}", f"the message from {message['from']} to {message['to']}"
    if can_arrive(run, scene, message):
        deliver = f"deliver {number}"
        yield Move("deliver", "Deliver it", f"You delivered {it}.", (deliver,))
        copy = (f"duplicate {number}", deliver)
        yield Move("copy", "Deliver a copy", f"You delivered a copy of {it}.", copy)
    if not message.get("held"):
        yield Move("hold", "Hold it back", f"You held back {it}.", ())
    yield Move("lose", "Lose it", f"You lost {it}.", (f"drop {number}",))


def _of_server(run: Playing, scene: Scene, uid: str) -> Iterator[Move]:
    status, restart = scene["servers"][uid]["status"], f"restart {uid}"
    if status == "down":
        yield Move("restart", "Restart it", f"You restarted {uid}.", (restart,))
        # No protocol survives the loss of most disks, so the reader may wipe one.
        if len(scene["servers"]) >= SERVERS_TO_SPARE_A_DISK and not run.onlooker.past.wiped:
            caption = f"You restarted {uid} with an empty disk."
            yield Move("wipe", "Restart it with an empty disk", caption, (f"wipe {uid}", restart))
        return
    yield Move("crash", "Crash it", f"You crashed {uid}.", (f"crash {uid}",))
    if status == "asleep":
        yield Move("wake", "Wake it", f"You woke {uid}.", (f"resume {uid}",))
    else:
        yield Move("pause", "Pause it", f"You paused {uid}.", (f"pause {uid}",))
        yield from _of_customers(run, scene, uid)
        yield from _of_timers(run, scene, uid)
    if "walls" in scene:
        yield Move("heal", "Heal the network", "You healed the network.", ("heal",))


def _of_customers(run: Playing, scene: Scene, uid: str) -> Iterator[Move]:
    taken = {call.command[-1] for call in run.stage.cluster.calls.values()}
    taken |= {order["value"] for order in scene["orders"]}
    value = next((value for value in VALUES if value not in taken), None)
    if value is not None:
        caption = f"Customer {value} orders from {uid}."
        yield Move("order", f"Order a ticket for {value}", caption, (f"propose {uid} {value}",))
    is_reading = any(one["value"] == "read" and "told" not in one for one in scene["orders"])
    if "has_slots" in scene and not is_reading:
        caption = f"You asked {uid} who bought last."
        yield Move("read", "Ask who bought last", caption, (f"read {uid}",))
    for order in scene["orders"]:
        value = order["value"][0]
        if order.get("orphaned") and value in VALUES:
            again = (f"propose {uid} {value} as {order['id']}",)
            caption = f"Customer {value} sends the same order to {uid}."
            yield Move(f"resend {value}", f"Send the order of {value} again", caption, again)


def _of_timers(run: Playing, scene: Scene, uid: str) -> Iterator[Move]:
    server = run.stage.cluster.servers[uid]
    timer = next((timer for timer in IMPATIENCE if server.true_seconds_left(timer) > 0), None)
    if timer is not None and ("has_slots" in scene or scene["servers"][uid]["at"] == 1):
        fire = (f"fire {uid} {timer.value}",)
        yield Move("hurry", IMPATIENCE[timer], f"{uid} has waited long enough.", fire)
