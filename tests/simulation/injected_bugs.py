"""Bugs that tests inject into the real code, to check that randomized simulations find them."""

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
from multipaxos.machines.keyed_machine import KeyedMachine
from multipaxos.machines.state_machine import Command
from multipaxos.runtime.driver import Driver
from multipaxos.runtime.node.reloading.users_reloader import UsersReloader
from multipaxos.runtime.node.requests.costly_reads import CostlyReads
from multipaxos.runtime.peers.address_book import AddressBook
from multipaxos.runtime.rollback_detection import RollbackDetector, SaveCount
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
class InjectedBug:
    """The name of a built-in *bug*, or a context manager (*injected*) that patches the code."""

    bug: str | None = None
    injected: Callable[[], AbstractContextManager[object]] = nullcontext


def method_patcher(
    owner: type, name: str, replacement: Method
) -> Callable[[], AbstractContextManager[object]]:
    """Return a patcher for a method. *replacement* gets the original as its first argument."""
    original = getattr(owner, name)
    return partial(
        patch.object,
        owner,
        name,
        lambda *arguments, **keywords: replacement(original, *arguments, **keywords),
    )


def accept_chunk_of_any_snapshot(
    original: Method, server: ChunkedSnapshots, envelope: Envelope, chunk: SnapshotPart
) -> None:
    """Do not check which snapshot a received chunk belongs to."""
    incoming = server.incoming
    if incoming is not None and min(incoming.at_link, chunk.at) > server.instance:
        chunk = replace(chunk, at=incoming.at_link)
    original(server, envelope, chunk)


def treat_own_count_as_rollback(
    original: Method, detector: RollbackDetector, count: SaveCount
) -> object:
    """Mistake a save count of the current process run for that of another run."""
    return original(detector, (count[0], "another", count[2]))


def attach_next_save_count(
    original: Method, detector: RollbackDetector, envelope: Envelope
) -> Envelope:
    """Attach the count of a save that has not happened yet."""
    count = detector.save_count and (*detector.save_count[:2], detector.save_count[2] + 1)
    marked: Envelope = original(detector, envelope)
    return replace(marked, save_count=count)


def prefer_local_users_file(_original: Method, edition: Edition, shared: UsersFile | None) -> bool:
    """Treat any local file that differs from the replicated file as newer."""
    return shared is None or shared.digest != edition.file.digest


def replicate_users_once_after_restore(
    original: Method, reloader: UsersReloader, charter: Charter
) -> bool:
    """Let a restored chain keep the users of the host that proposes first."""
    is_restored = "." in vars(reloader)["_replica"].chain_id  # A restore adds a dotted suffix.
    return original(reloader, charter) and not (is_restored and charter.users)


def recover_in_place(original: Method, server: Recovering) -> None:
    """Force a new cluster after quorum loss without skipping links, so a replay misses it."""

    def install_in_place(_instance: int, founding: Founding, snapshot: Snapshot) -> None:
        assert snapshot.charter is not None
        server.founding = founding
        server.chain_id = founding.chain_id
        link_in_progress = server.instance
        server.votes_from = link_in_progress
        charter = replace(snapshot.charter, since=server.instance - 1)
        server.advance_instance(server.instance, replace(snapshot, charter=charter), learned=None)

    with patch.object(server, "install", install_in_place):
        original(server)


def keep_first_address(
    original: Method, book: AddressBook, charter: Charter, local_uid: str
) -> None:
    """Take an address from the chain only for a server that has none."""
    new_members = (member for member in charter.members if book.address_of(member.uid) is None)
    original(book, replace(charter, members=tuple(new_members)), local_uid)


def trust_any_lease(original: Method, driver: Driver, commands: Mapping[object, Command]) -> object:
    """Do not check the lease's expiry after a local read."""
    with patch.object(driver, "seconds_left", lambda _timer: 1.0):
        return original(driver, commands)


def overlook_flush(original: Method, machine: KeyedMachine, commands: Iterable[Command]) -> object:
    """Assume that FLUSHDB changes no key, because it names none."""
    return original(machine, [command for command in commands if command[0] != "FLUSHDB"])


def read_without_barrier(
    _original: Method, reads: CostlyReads, command: Command, on_outcome: Method, **_: object
) -> object:
    """Begin a costly read on this server's state, even if that state is stale."""
    return vars(reads)["_time_slicer"].begin(reads.read_in_steps(command), on_outcome)


def assume_own_vote_was_chosen(
    original: Method, server: Express, envelope: Envelope | None
) -> object:
    """Treat a message from the next link as proof that this server's vote was chosen."""
    accepted_id = server.paxos.state.accepted_id
    return original(server, envelope and replace(envelope, decided_by=accepted_id))


def take_promise_for_vote(
    original: Method, server: DistinguishedLearner, envelope: Envelope
) -> None:
    """Learn the accepted value even if this server only promised the deciding proposal."""
    # ``decided_by`` is a piggybacked hint: the id of the proposal that decided the previous link.
    state = server.paxos.state
    if envelope.decided_by == state.promised_id and state.accepted_value is not None:
        envelope = replace(envelope, decided_by=state.accepted_id)
    original(server, envelope)


INJECTED_BUGS = {
    "fast path learns a stale vote": InjectedBug(
        injected=method_patcher(Express, "_may_take_fast_path", assume_own_vote_was_chosen)
    ),
    "promise taken for a vote": InjectedBug(
        injected=method_patcher(DistinguishedLearner, "take_hint", take_promise_for_vote)
    ),
    "deciding save in the background": InjectedBug(
        injected=method_patcher(Driver, "_is_for_slow_link", lambda *_: True)
    ),
    "read at once without the clock": InjectedBug(
        injected=method_patcher(Driver, "read_under_lease", trust_any_lease)
    ),
    "read past a FLUSHDB": InjectedBug(
        injected=method_patcher(KeyedMachine, "keys_of_all", overlook_flush)
    ),
    "long read at once": InjectedBug(
        injected=method_patcher(CostlyReads, "begin", read_without_barrier)
    ),
    "lease respected from the bid": InjectedBug(bug="lease-respected-early"),
    "acceptance without a value": InjectedBug(bug="late-vote-misread"),
    "snapshots mixed by the sender": InjectedBug(bug="mixed-snapshots"),
    "snapshots mixed by the receiver": InjectedBug(
        injected=method_patcher(ChunkedSnapshots, "receive_part", accept_chunk_of_any_snapshot)
    ),
    "one server without parts": InjectedBug(
        injected=method_patcher(OutgoingSnapshot, "fits_one_message", lambda *_: False)
    ),
    "forward never repeated": InjectedBug(
        injected=method_patcher(Forwarding, "_forward_oldest", lambda *_: None)
    ),
    "recovery is not saved": InjectedBug(
        injected=method_patcher(Recovering, "go_on_alone", recover_in_place)
    ),
    "alarm hears its own echo": InjectedBug(
        injected=method_patcher(RollbackDetector, "_proves_rollback", treat_own_count_as_rollback)
    ),
    "save counted too soon": InjectedBug(
        injected=method_patcher(RollbackDetector, "attach_save_count", attach_next_save_count)
    ),
    "founding does not listen first": InjectedBug(
        injected=method_patcher(MeetingStrangers, "may_found_yet", lambda *_: True)
    ),
    "any founding is finished": InjectedBug(
        injected=method_patcher(Rejoining, "_founders_match_voters", lambda *_: True)
    ),
    "local addresses beat the chain's": InjectedBug(
        injected=method_patcher(AddressBook, "update_members", keep_first_address)
    ),
    "own users' file wins": InjectedBug(
        injected=method_patcher(Edition, "is_newer_than", prefer_local_users_file)
    ),
    "restore keeps its first users": InjectedBug(
        injected=method_patcher(UsersReloader, "_may_replicate", replicate_users_once_after_restore)
    ),
    "link too large to be sent": InjectedBug(
        injected=method_patcher(BaseReplicatedValue, "fits_link", lambda *_: True)
    ),
}
