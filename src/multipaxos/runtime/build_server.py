"""Builds a server from its options, with its state machine, its storage and its Paxos replica."""

import os
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing
from dataclasses import replace
from functools import partial
from pathlib import Path
from random import SystemRandom
from typing import TYPE_CHECKING, Any

from multipaxos.chain.links import DurableState
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.composition import UnknownStrategyError, compose
from multipaxos.configuration.advice import directory_setting
from multipaxos.front_end.commands.interpreter import COMMAND_TABLE, OVERRIDABLE_COMMANDS
from multipaxos.loop.timers import BootTimeClock
from multipaxos.machines import UnknownMachineError, find_machine, pipelines
from multipaxos.machines.state_machine import StateMachine, UnknownVersionError
from multipaxos.runtime.operations.first_start import save_first_state
from multipaxos.runtime.operations.restore import KEEP_SUFFIX, backup_path, load_backup_file
from multipaxos.runtime.options import ServerOptions
from multipaxos.runtime.peers.stream_sender import RETRY_SECONDS_MAX
from multipaxos.runtime.ports import NotStartedError, Storage
from multipaxos.runtime.server import Server
from multipaxos.runtime.storage import LogStorage
from multipaxos.runtime.storage.other_states import find_other_state
from multipaxos.system.clock import boot_id, wall_microseconds
from multipaxos.trace import FileSink, Sink, TraceObserver

if TYPE_CHECKING:
    from multipaxos.runtime.monitoring.metrics import Metrics
    from multipaxos.runtime.tls.certificate import ServerCertificate


def build_server(
    options: ServerOptions,
    *,
    reactor: Any,
    sinks: Sequence[Sink] = (),
    on_halt: Callable[[str], None],
    warn: Callable[[str], None] = lambda _: None,
) -> Server:
    """
    Build the server that *options* describe, and load its saved state.

    The server runs on the event loop *reactor*. Trace events go to *sinks*, and to the trace file
    if there is one. *on_halt* receives the reason if the server stops by itself, and *warn*
    receives warnings for the operator. Raises NotStartedError, ConfigError or StorageError.
    """
    clock = BootTimeClock(reactor)
    with ExitStack() as on_failure:
        try:
            machine = _find_machine(name=options.state, warn=warn)
            certificate = _load_certificate(options, warn)
            if options.trace is not None:
                trace_file = on_failure.enter_context(closing(_open_trace(options.trace)))
                sinks = [*sinks, trace_file]
            storage = on_failure.enter_context(closing(_open_storage(options, machine, warn)))
            # is_restored: the operator has declared (--restored) that the disk is an older copy.
            if storage.load() is None and not options.is_restored:
                make_empty_replica = partial(_compose_replica, options, machine, None)
                save_first_state(options, make_empty_replica, storage)
            replica = _make_replica(options, machine, storage.load())
            server = Server(
                options,
                replica=replica,
                storage=storage,
                metrics=_make_metrics(options, replica.machine),
                certificate=certificate,
                observer=TraceObserver(options.uid, clock.seconds, sinks),
                clock=clock,
                reactor=reactor,
                on_halt=on_halt,
                warn=warn,
            )
        except (UnknownMachineError, UnknownStrategyError, UnknownVersionError) as error:
            raise NotStartedError(str(error)) from error
        on_failure.pop_all()
    return server


def _open_trace(path: Path) -> Sink:
    try:
        return FileSink(path)
    except OSError as error:
        raise NotStartedError(f"cannot write the trace to {path}: {error.strerror}") from error


def _load_backup(replica: BaseReplicatedValue, path: Path) -> None:
    """
    If there is a backup file at *path*, give it to *replica* as the initial data of a new cluster.

    If the cluster has been started already, the file has served its purpose and is deleted.
    """
    if replica.founding is None:  # The chain has no first link yet.
        replica.backup = load_backup_file(
            path, replica.newest_machine, holds_version=replica.holds_version
        )
    else:
        path.unlink(missing_ok=True)
        path.with_suffix(KEEP_SUFFIX).unlink(missing_ok=True)


def _forbid_founding_beside_other_state(
    replica: BaseReplicatedValue, options: ServerOptions
) -> None:
    """
    Keep a renamed server from serving an empty cluster beside its data.

    It may still join a chain, as a server does that replaces another on the same host.
    """
    state = find_other_state(options.directory, options.uid)
    if state is None:
        return
    replica.founding_veto = (
        f"{options.uid} would found an empty cluster, but {state} is the state of {state.stem}. If "
        "you have renamed that server, give it its old name back. To begin without its data, move "
        "that file away, or name another directory with "
        f"{directory_setting(options.config.cluster)}"
    )
    if len(options.config.servers) == 1:  # No peer can have a chain.
        raise NotStartedError(replica.founding_veto)


def _require_quorum_of_peers(replica: BaseReplicatedValue) -> None:
    """Raise NotStartedError unless the other members form a quorum without this server."""
    # The usual quorums are those of every link after the cluster's bootstrap.
    if not replica.usual_quorums.can_decide(replica.peers):
        raise NotStartedError(
            f"with --restored, {replica.uid} would give up its vote, and the other members are too "
            "few to admit it again. If there are none, start it without that option and without "
            f"{replica.uid}.lock. Otherwise leave it down, and run 'multipaxos recover'"
        )


def _find_machine(name: str, warn: Callable[[str], None]) -> StateMachine:
    """
    Return the state machine called *name*.

    Raises NotStartedError if one of its commands has a name that the server itself uses.
    """
    machine = find_machine(name, warn)
    server_commands = COMMAND_TABLE.keys() | pipelines.PIPELINE_NAMES
    reserved_names = server_commands - OVERRIDABLE_COMMANDS - {pipelines.TRANSACTION}
    command_signatures = machine.forms
    conflicts = sorted(reserved_names & command_signatures.keys())
    if conflicts:
        raise NotStartedError(
            f"state machine {name} has a command {conflicts[0]}, which the server itself uses: "
            "give it another name"
        )
    return machine


def _load_certificate(
    options: ServerOptions, warn: Callable[[str], None]
) -> "ServerCertificate | None":
    if options.config.tls is None:
        return None
    from multipaxos.runtime.tls.certificate import ServerCertificate  # noqa: PLC0415 - slow import

    return ServerCertificate(options.config.tls, warn=warn)


def _open_storage(
    options: ServerOptions, machine: StateMachine, warn: Callable[[str], None]
) -> Storage:
    has_backup = os.path.lexists(backup_path(options.directory, options.uid))
    return LogStorage(
        options.directory,
        cluster=options.config.cluster,
        uid=options.uid,
        machine=machine,
        sessions_max=options.config.settings.sessions_max,
        history_max=options.config.history_max,
        tell=warn,
        is_only_copy=len(options.config.servers) == 1 and not has_backup,
        is_restored=options.is_restored,
        # Whether to save the state from memory to a new directory if its file is deleted.
        rescues_state=options.rescues_state,
    )


def _make_metrics(options: ServerOptions, machine: StateMachine) -> "Metrics | None":
    if options.metrics_address is None:
        return None
    from multipaxos.runtime.monitoring.metrics import Metrics  # noqa: PLC0415 - slow import

    return Metrics(machine)


def _compose_replica(
    options: ServerOptions, machine: StateMachine, state: DurableState | None
) -> BaseReplicatedValue:
    settings = options.config.settings
    if options.transport == "tcp":
        # A server that starts a new cluster waits for a while to hear from all members. Over TCP
        # it must wait longer, because a member pauses before it retries a failed connection.
        grace_seconds = settings.founding_grace_seconds + RETRY_SECONDS_MAX
        settings = replace(settings, founding_grace_seconds=grace_seconds)
    replica_class = compose(options.strategies)
    replica = replica_class(
        membership=options.config.membership(options.uid),
        settings=settings,
        machine=machine,
        state=state,
        rng=SystemRandom(),
    )
    # This option keeps the cluster from switching to a newer version of the state machine.
    replica.holds_version = options.holds_version
    replica.why_not_to_found = options.why_not_to_found
    replica.wall_microseconds = wall_microseconds
    replica.boot_id = boot_id()
    return replica


def _make_replica(
    options: ServerOptions, machine: StateMachine, state: DurableState | None
) -> BaseReplicatedValue:
    replica = _compose_replica(options, machine, state)
    _load_backup(replica, backup_path(options.directory, options.uid))
    if replica.founding is None and replica.backup is None:
        _forbid_founding_beside_other_state(replica, options)
    # A server whose disk was restored gives up its vote until its peers admit it again. A server
    # without saved state ("memoryless") has no vote to give up.
    if options.is_restored and not replica.memoryless:
        _require_quorum_of_peers(replica)
    return replica
