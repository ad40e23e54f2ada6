"""Mistakes that tests plant in the real code, to see that random runs find them."""

from collections.abc import Callable, Iterable, Mapping
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass, replace
from functools import partial
from typing import Any
from unittest.mock import patch

from multipaxos.chain.links import Founding, Snapshot
from multipaxos.chain.messages import Envelope
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.configuration.user_editions import Edition
from multipaxos.machines.charter import Charter, UsersFile
from multipaxos.machines.keyed import KeyedMachine
from multipaxos.machines.state_machine import Command
from multipaxos.runtime.driver import Driver
from multipaxos.runtime.node.long_reads import LongReads
from multipaxos.runtime.node.users_watch import UsersWatch
from multipaxos.runtime.old_copies import OldCopyAlarm, SaveCount
from multipaxos.runtime.peers.address_book import AddressBook
from multipaxos.speed.brevity import DistinguishedLearner
from multipaxos.speed.express import Express
from multipaxos.speed.parts import ChunkedSnapshots, SnapshotPart
from multipaxos.speed.transfer import OutgoingSnapshot
from multipaxos.strategies.forwarding import Forwarding
from multipaxos.strategies.recovery import Recovering
from multipaxos.strategies.rejoin import Rejoining
from multipaxos.strategies.strangers import MeetingStrangers

Method = Callable[..., Any]


@dataclass(frozen=True, slots=True, kw_only=True)
class Mistake:
    """A *bug* that has a switch, or a change to the code that lasts while it is *planted*."""

    bug: str | None = None
    planted: Callable[[], AbstractContextManager[object]] = nullcontext


def instead(owner: type, name: str, wrong: Method) -> Callable[[], AbstractContextManager[object]]:
    """Replace a method of *owner* by *wrong*, which gets the right one as its first argument."""
    right = getattr(owner, name)
    return partial(patch.object, owner, name, lambda *words, **named: wrong(right, *words, **named))


def take_any_part(
    right: Method, server: ChunkedSnapshots, envelope: Envelope, part: SnapshotPart
) -> None:
    """Do not check which snapshot the helper's part belongs to."""
    incoming = server.incoming
    if incoming is not None and min(incoming.at, part.at) > server.instance:
        part = replace(part, at=incoming.at)
    right(server, envelope, part)


def take_own_echo(right: Method, alarm: OldCopyAlarm, count: SaveCount) -> object:
    """Count the counts of this very run against its disk."""
    return right(alarm, (count[0], "another", count[2]))


def count_ahead(right: Method, alarm: OldCopyAlarm, envelope: Envelope) -> Envelope:
    """Mark a message with the save that is still to come."""
    count = alarm.count and (*alarm.count[:2], alarm.count[2] + 1)
    marked: Envelope = right(alarm, envelope)
    return replace(marked, save_count=count)


def prefer_own_file(_right: Method, edition: Edition, shared: UsersFile | None) -> bool:
    """Take any file that differs from the chain's for a newer one."""
    return shared is None or shared.digest != edition.file.digest


def share_once_after_restore(right: Method, watch: UsersWatch, charter: Charter) -> bool:
    """Let a restored chain keep the users of the host that proposes first."""
    is_restored = "." in vars(watch)["_replica"].chain_id
    return right(watch, charter) and not (is_restored and charter.users)


def recover_in_place(right: Method, server: Recovering) -> None:
    """Change the members without a jump, so that no replay of the links reproduces the change."""

    def stay(_instance: int, founding: Founding, snapshot: Snapshot) -> None:
        assert snapshot.charter is not None
        server.founding, server.chain_id = founding, founding.chain_id
        server.votes_from = server.instance
        charter = replace(snapshot.charter, since=server.instance - 1)
        server.advance_instance(server.instance, replace(snapshot, charter=charter), learned=None)

    with patch.object(server, "install", stay):
        right(server)


def keep_first_address(right: Method, book: AddressBook, charter: Charter, own: str) -> None:
    """Take an address from the chain only for a server that has none."""
    new = (each for each in charter.members if book.address_of(each.uid) is None)
    right(book, replace(charter, members=tuple(new)), own)


def trust_any_lease(right: Method, driver: Driver, commands: Mapping[object, Command]) -> object:
    """Do not look at the clock after a read that needs no event."""
    with patch.object(driver, "seconds_left", lambda _timer: 1.0):
        return right(driver, commands)


def overlook_flush(right: Method, machine: KeyedMachine, commands: Iterable[Command]) -> object:
    """Take FLUSHDB for a command that changes no key, because it names none."""
    return right(machine, [command for command in commands if command[0] != "FLUSHDB"])


def read_without_asking(
    _right: Method, reads: LongReads, command: Command, on_outcome: Method, **_: object
) -> object:
    """Begin a long read on this server's state, however old that is."""
    return vars(reads)["_slices"].begin(reads.steps(command), on_outcome)


def believe_any_hint(right: Method, server: Express, envelope: Envelope | None) -> object:
    """Take a message from the next link as news that this server's own vote has won."""
    own = server.paxos.state.accepted_id
    return right(server, envelope and replace(envelope, decided_by=own))


def take_promise_for_vote(right: Method, server: DistinguishedLearner, envelope: Envelope) -> None:
    """Learn the accepted value if the round that decided was promised here, or accepted."""
    state = server.paxos.state
    if envelope.decided_by == state.promised_id and state.accepted_value is not None:
        envelope = replace(envelope, decided_by=state.accepted_id)
    right(server, envelope)


MISTAKES = {
    "fast path learns a stale vote": Mistake(
        planted=instead(Express, "_may_take_fast_path", believe_any_hint)
    ),
    "promise taken for a vote": Mistake(
        planted=instead(DistinguishedLearner, "take_hint", take_promise_for_vote)
    ),
    "deciding save in the background": Mistake(
        planted=instead(Driver, "_is_for_long_link", lambda *_: True)
    ),
    "read at once without the clock": Mistake(
        planted=instead(Driver, "read_at_once", trust_any_lease)
    ),
    "read past a FLUSHDB": Mistake(planted=instead(KeyedMachine, "keys_of_all", overlook_flush)),
    "long read at once": Mistake(planted=instead(LongReads, "begin", read_without_asking)),
    "lease respected from the bid": Mistake(bug="lease-respected-early"),
    "acceptance without a value": Mistake(bug="late-vote-misread"),
    "snapshots mixed by the sender": Mistake(bug="mixed-snapshots"),
    "snapshots mixed by the receiver": Mistake(
        planted=instead(ChunkedSnapshots, "receive_part", take_any_part)
    ),
    "one server without parts": Mistake(
        planted=instead(OutgoingSnapshot, "fits_one_message", lambda *_: False)
    ),
    "forward never repeated": Mistake(
        planted=instead(Forwarding, "_forward_oldest", lambda *_: None)
    ),
    "recovery is not saved": Mistake(planted=instead(Recovering, "go_on_alone", recover_in_place)),
    "alarm hears its own echo": Mistake(planted=instead(OldCopyAlarm, "_exposes", take_own_echo)),
    "save counted too soon": Mistake(planted=instead(OldCopyAlarm, "with_count", count_ahead)),
    "founding does not listen first": Mistake(
        planted=instead(MeetingStrangers, "may_found_yet", lambda *_: True)
    ),
    "any founding is finished": Mistake(planted=instead(Rejoining, "_may_finish", lambda *_: True)),
    "local addresses beat the chain's": Mistake(
        planted=instead(AddressBook, "follow", keep_first_address)
    ),
    "own users' file wins": Mistake(planted=instead(Edition, "is_newer_than", prefer_own_file)),
    "restore keeps its first users": Mistake(
        planted=instead(UsersWatch, "_may_share", share_once_after_restore)
    ),
    "link too large to be sent": Mistake(
        planted=instead(BaseReplicatedValue, "fits_link", lambda *_: True)
    ),
}
