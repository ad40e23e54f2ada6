"""
Decides whether the next voter may be stopped, as far as this replica is concerned.

A replica cannot know that by itself. Its server may reach a majority only through the voter that is
stopped next, and a server that has yet to be added never hears so. So all servers are asked.
"""

from collections.abc import Callable, Collection, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any, NamedTuple

from multipaxos.client import Client, ClientError, Identity
from multipaxos.client.blocking import Connect
from multipaxos.client.lookup import host_named
from multipaxos.configuration.address import ConfigError
from multipaxos.configuration.config import SERVERS_MAX
from multipaxos.joining.directory import read_status
from multipaxos.joining.entries import Entry, read_entry
from multipaxos.joining.files import client_keys
from multipaxos.joining.identity import NoVoter, check_startable, check_writable, find_own
from multipaxos.joining.settings import CLUSTER, STOPPED_VARIABLE, VARIABLES, Settings
from multipaxos.joining.tls import DerivedContext


class NotReadyError(ConfigError):
    """The replica is not ready; the message says what is missing."""


class Answer(NamedTuple):
    """A server's *status*, and the voters that it *hears*; or the *failure* to ask it."""

    status: Mapping[str, Any]
    hears: Collection[str] = ()
    failure: str = ""


def check_ready(settings: Settings, timeout_seconds: float) -> str:
    """Return why this replica is ready. Raises ConfigError or OSError if it is not."""
    if settings.is_stopped:
        return f"{STOPPED_VARIABLE} is set"
    own = find_own(settings)
    if isinstance(own, NoVoter) and not own.is_certain:
        raise NotReadyError(f"{own.reason}. If it is only a client, set {VARIABLES['me']}")
    if isinstance(own, NoVoter) and settings.me is not None:
        return f"this replica is only a client, because {own.reason}"
    ask = partial(
        _ask, DerivedContext(settings, *client_keys(settings)).open_socket, timeout_seconds
    )
    answers = _ask_all(ask, settings.entries)
    # While voters are being removed, the list lacks some of them.
    addresses = [at for uid, at in _voters(answers).items() if at and uid not in answers]
    answers |= _ask_all(ask, [read_entry(at, "the address of a member") for at in addresses])
    voters = _voters(answers)
    if voters and (isinstance(own, NoVoter) or own.uid not in voters):
        return f"this replica is not among the voters, {', '.join(voters)}"
    if isinstance(own, Entry):
        _check_server(settings, own, answers.get(own.uid, Answer({}, failure="it is not listed")))
    if isinstance(own, NoVoter) or not voters:
        states = (f"{uid}: {it.failure or it.status['phase']}" for uid, it in answers.items())
        raise NotReadyError(f"no server of a founded cluster answers ({'; '.join(states)})")
    if missing := "; ".join(what_is_missing(own.uid, voters, answers)):
        raise NotReadyError(missing)
    return f"{own.uid} has caught up, and every voter that answers hears it"


def what_is_missing(
    own: str, voters: Collection[str], answers: Mapping[str, Answer]
) -> Iterator[str]:
    """Yield why the voter *own*, which has answered, could not stand in for any other voter."""
    status = answers[own].status
    if status["phase"] != "serving":
        yield f"{own} does not serve ({status['phase']})"
    if alarm := status["alarms"].get("MultipaxosServerMissing"):
        yield f"{own} {alarm}"
    answering = {uid: it for uid, it in answers.items() if uid in voters and not it.failure}
    if deaf := [uid for uid, answer in answering.items() if own not in answer.hears]:
        yield f"{own} is not heard as an up-to-date voter by {', '.join(deaf)}"
    # With stale DNS, a voter may run although neither this command nor our server can reach it.
    running = {uid for answer in answering.values() for uid in answer.hears}
    if unheard := sorted(running - {own, *answers[own].hears}):
        yield f"{own} does not hear {', '.join(unheard)}"


def _check_server(settings: Settings, own: Entry, answer: Answer) -> None:
    if not settings.directory.exists():
        raise NotReadyError(
            f"{settings.directory} does not exist: the program has not called join yet, or "
            "cannot create that directory"
        )
    # On a full disk, a server runs on until it has used up the space that it has set aside.
    check_writable(settings.directory)
    if answer.failure:
        status = read_status(settings.directory)
        if status.has_ended:
            check_startable(settings.directory, own)
        why = status.failure or answer.failure
        raise NotReadyError(f"this replica's server, {own.uid}, does not answer: {why}")


def _voters(answers: Mapping[str, Answer]) -> dict[str, str | None]:
    """Return each voter's address for clients, according to the server with the most links."""
    founded = [answer.status for answer in answers.values() if answer.status.get("members")]
    members = max(founded, key=lambda status: status["link"])["members"] if founded else ()
    return {member["uid"]: member["client"] for member in members if member["votes"]}


def _ask_all(ask: Callable[[Entry], Answer], entries: Collection[Entry]) -> dict[str, Answer]:
    with ThreadPoolExecutor(SERVERS_MAX) as threads:
        return dict(zip((entry.uid for entry in entries), threads.map(ask, entries), strict=True))


def _ask(connect: Connect, seconds: float, entry: Entry) -> Answer:
    identities = {(entry.host, entry.port): Identity(CLUSTER, entry.uid)}
    try:
        with Client([*identities], identities=identities, connect=connect) as client:
            status = client.status(timeout_seconds=seconds)
            hears = client.voters_heard(timeout_seconds=seconds) if status["members"] else ()
    except ClientError as error:
        hint = "" if host_named(entry.host).is_known else f" (DNS gave no address for {entry.host})"
        return Answer({}, failure=f"{error}{hint}")
    return Answer(status, hears)
