"""
The real world of one server: JSON over UDP, a state file, timers and the console.

There is no Paxos here. Twisted's reactor waits for a datagram or a timer, and calls the server.
It finishes each event before it begins the next, so nothing needs a lock.
"""

import os
import sys
import time
import traceback
import zlib
from collections import deque
from collections.abc import Callable
from dataclasses import fields, replace
from random import Random
from socket import gethostbyname
from typing import Any, NamedTuple, NoReturn, get_type_hints

import msgspec
from twisted.internet import reactor as default_reactor
from twisted.internet.error import CannotListenError, MessageLengthError
from twisted.internet.protocol import DatagramProtocol

import config
from composable_paxos import LOWEST, Accept, Accepted, AcceptorState, Message, Nack, PeerID, Promise
from replicated_value import BaseReplicatedValue, Link, Request, State, method_name

if sys.platform == "win32":
    from msvcrt import LK_NBLCK, locking
else:
    from fcntl import LOCK_EX, LOCK_NB, flock

reactor: Any = default_reactor  # Twisted picks its class at run time, to suit the system.
try:  # Twisted knows senders and receivers by IP address, not by a name such as "localhost".
    ADDRESSES = {uid: (gethostbyname(host), port) for uid, (host, port) in config.PEERS.items()}
except (OSError, UnicodeError) as error:
    sys.exit(f"A host in config.py has no IPv4 address: {error}.")
MEMBERS = sorted(config.PEERS)
UID_AT = {address: uid for uid, address in ADDRESSES.items()}
DECODING_ERRORS = (msgspec.MsgspecError, AssertionError, RecursionError, ValueError)


def encode(instance: int, message: object) -> bytes:
    """Return a datagram such as [1, "Prepare", {"proposal_id": [2, "A"]}]."""
    return msgspec.json.encode([instance, type(message).__name__, message])


def decode(datagram: bytes, server: BaseReplicatedValue) -> tuple[int, object]:
    """Undo encode. The signature of the method that receives a message says what its class is."""
    instance, kind, content = msgspec.json.decode(datagram, type=tuple[int, str, Any])
    method = getattr(server, method_name(kind), None)
    message_class = get_type_hints(method).get("message") if method else None
    if message_class is None or message_class.__name__ != kind:
        raise ValueError(f"no {method_name(kind)!r} takes a message of the class {kind!r}")
    return instance, with_link(msgspec.convert(content, message_class))


def with_link(record: Any) -> Any:
    """Turn the value in a decoded *record* back into a Link. Paxos does not know its class."""
    if isinstance(record, Accept | Accepted):
        return replace(record, value=msgspec.convert(record.value, Link))
    if isinstance(record, Promise | AcceptorState) and record.accepted_id != LOWEST:
        return replace(record, accepted_value=msgspec.convert(record.accepted_value, Link))
    return record


class StateFile(NamedTuple):
    """What a server keeps on its disk."""

    state: State
    checksum: int
    members: list[PeerID] = MEMBERS  # Older files name none.


def checksum(state: State) -> int:
    """Return a number that damage to *state* would change."""
    return zlib.crc32(msgspec.json.encode(state))


def describe(message: Any) -> str:
    """Return the class and the fields of *message* in one line, such as "Accept 2.A 'hello'"."""
    values = [getattr(message, field.name) for field in fields(message) if field.name != "acceptor"]
    words = [repr(value) if isinstance(value, str) else str(value) for value in values]
    if isinstance(message, Promise) and message.accepted_id == LOWEST:
        words[1:] = ["nothing"]
    if isinstance(message, Nack):
        words.insert(1, "promised")
    return " ".join([type(message).__name__, *words])


def halt(reason: str) -> NoReturn:
    """Stop as if killed, which Paxos survives. Twisted would catch an exception and carry on."""
    print(reason, file=sys.stderr, flush=True)
    os._exit(1)


class Messenger(DatagramProtocol):
    """The Host of a real server. It calls a client by its address, such as 127.0.0.1:50312."""

    def __init__(self, uid: PeerID, *, is_verbose: bool) -> None:
        self.uid = uid
        self.is_verbose = is_verbose
        self.file = config.STATE_FILES[uid]
        self.random = Random()
        self.timers: dict[str, Any] = {}
        self.recent_lines: deque[str] = deque(maxlen=50)

    def run(self, server_class: type[BaseReplicatedValue]) -> None:
        """Run a server of *server_class* until Ctrl+C."""
        self._lock()
        self.server = server_class(self.uid, list(config.PEERS), self, self._load())
        ip, port = ADDRESSES[self.uid]
        try:
            self.udp = reactor.listenUDP(port, self, interface=ip)
        except (CannotListenError, OverflowError) as error:
            halt(f"Cannot listen on {ip}:{port}: {error.__context__ or error}. See config.py.")
        self.log(f"server {self.uid} is listening on {ip}:{port}")
        reactor.seconds = self.now  # By default, its timers would jump with the time of day.
        self.set_timer("start", 0, self.server.start)
        reactor.run()

    def _handle(self, event: Callable[..., None], *arguments: object) -> None:
        try:
            event(*arguments)
        except Exception:  # noqa: BLE001 - after half an event, the server must not go on.
            halt(traceback.format_exc())

    def datagramReceived(self, datagram: bytes, addr: tuple[str, int]) -> None:  # noqa: N802
        """Pass a message to the server. Twisted calls this for each datagram."""
        sender = UID_AT.get(addr, f"{addr[0]}:{addr[1]}")
        try:
            instance, message = decode(datagram, self.server)
        except DECODING_ERRORS as error:
            self.log(f"ignored a datagram from {sender}: {error}")
            return
        if sender not in config.PEERS and not isinstance(message, Request):
            self.log(f"ignored a datagram from {sender}: only servers may send that message")
            return
        if sender != self.uid:
            self._handle(self._show, sender, self.uid, instance, message)
        self._handle(self.server.receive, sender, instance, message)

    def send(self, receiver: PeerID, instance: int, message: object) -> None:
        """Send *message* to a server or a client. A failure is just one more lost message."""
        self._show(self.uid, receiver, instance, message)
        ip, _, port = receiver.rpartition(":")
        try:
            self.udp.write(encode(instance, message), ADDRESSES.get(receiver) or (ip, int(port)))
        except (OSError, OverflowError, MessageLengthError) as error:
            self.log(f"could not send to {receiver}: {error}")

    def _lock(self) -> None:
        # The system releases the lock when this process ends, however it ends.
        try:
            lock = os.open(self.file.with_suffix(".lock"), os.O_CREAT | os.O_RDWR, 0o666)
            if sys.platform == "win32":
                locking(lock, LK_NBLCK, 1)
            else:
                flock(lock, LOCK_EX | LOCK_NB)
        except OSError as error:
            halt(f"Cannot lock {self.file}: {error.strerror}. Is {self.uid} running already?")

    def _load(self) -> State:
        if not os.path.lexists(self.file):
            self.log(f"no {self.file.name}: starting as a new server, which has promised nothing")
            return State()
        try:
            state, expected, members = msgspec.json.decode(self.file.read_bytes(), type=StateFile)
            state = replace(state, acceptor=with_link(state.acceptor))
        except (OSError, *DECODING_ERRORS) as error:
            halt(f"{self.file} is damaged or unreadable ({error}), so {self.uid} cannot vote.")
        if checksum(state) != expected:
            halt(f"{self.file} is damaged (wrong checksum), so {self.uid} cannot vote.")
        if members != MEMBERS:  # A new majority need not overlap with an old one.
            halt(
                f"{self.file} is from a cluster of {', '.join(members)}, so {self.uid} cannot "
                "vote. Undo the change in config.py, or delete all state files to start afresh."
            )
        self.log(f"resuming from {self.file.name}: link {state.instance - 1} = {state.last_link}")
        return state

    def save(self, state: State) -> None:
        """Replace the file in one step, so that a crash leaves either the old state or the new."""
        new = self.file.with_suffix(".new")
        try:
            with new.open("wb") as file:
                file.write(msgspec.json.encode(StateFile(state, checksum(state), MEMBERS)) + b"\n")
                file.flush()
                os.fsync(file.fileno())
            for attempts_left in reversed(range(50)):
                try:
                    new.replace(self.file)
                    break
                except PermissionError:  # On Windows, a virus scanner may have the file open.
                    if not attempts_left:
                        raise
                    time.sleep(0.1)
            if sys.platform != "win32":  # The new name must reach the disk, too.
                folder = os.open(self.file.parent, os.O_RDONLY)
                os.fsync(folder)
                os.close(folder)
        except OSError as error:
            halt(f"Cannot save {self.file}: {error.strerror}. {self.uid} stops.")

    def now(self) -> float:
        return time.monotonic()

    def set_timer(self, name: str, seconds: float, action: Callable[[], None]) -> None:
        self.cancel_timer(name)
        self.timers[name] = reactor.callLater(seconds, self._handle, action)

    def cancel_timer(self, name: str) -> None:
        timer = self.timers.pop(name, None)
        if timer is not None and timer.active():
            timer.cancel()

    def _show(self, sender: PeerID, receiver: PeerID, instance: int, message: object) -> None:
        names = [uid if uid in config.PEERS else "client" for uid in (sender, receiver)]
        route = " -> ".join(names) + ("" if "client" in names else f"  link {instance}")
        line = f"{route:<14}  {describe(message)}"
        is_repeat = isinstance(message, Message) and line in self.recent_lines
        is_renewal = isinstance(message, Accept | Accepted) and message.value.is_renewal
        self.log(line, is_routine=is_repeat or is_renewal or getattr(message, "is_routine", False))
        self.recent_lines.append(line)

    def log(self, text: str, *, is_routine: bool = False) -> None:
        """Print *text*, with escapes for what the terminal cannot show."""
        if self.is_verbose or not is_routine:
            encoding = sys.stdout.encoding
            print(text.encode(encoding, "backslashreplace").decode(encoding), flush=True)
