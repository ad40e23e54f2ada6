"""Sends a command-line request through the client library, and explains any errors."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager, nullcontext

from multipaxos.chain.links import Chosen
from multipaxos.cli.cluster_access.failures import NoResultError, to_cli_error, warn_on_interrupt
from multipaxos.cli.cluster_access.hints import explain_key_errors, explain_long_wait, usage_hint
from multipaxos.cli.cluster_access.targets import TargetServers
from multipaxos.cli.framework.entry_point import EXIT_USAGE, BadInputError
from multipaxos.client import ClientError
from multipaxos.client.calls import chosen_or_raise
from multipaxos.client.protocol.error_messages import ErrorKind, classify_error
from multipaxos.machines.texts import byte_length, from_python_string
from multipaxos.stores.store import Store


def check_arguments(targets: TargetServers, *arguments: str) -> None:
    """Raise BadInputError for arguments that the servers in *targets* would refuse."""
    for argument in arguments:
        try:
            size = byte_length(from_python_string(argument))
        except UnicodeEncodeError:
            raise BadInputError("The value is not UTF-8 text.") from None
        if size > targets.config.value_bytes_max:
            raise BadInputError(
                f"The value is too large: it has {size} bytes, and limits.value_bytes_max allows "
                f"{targets.config.value_bytes_max}."
            )


@contextmanager
def connect_for_request(
    targets: TargetServers,
    *arguments: str,
    key: str | None = None,
    is_read: bool = False,
    wait_seconds: float = 0,
) -> Iterator[Store]:
    """
    Yield a client for a request with these *arguments*, and explain any error or long wait.

    *key* is the key that the request accesses. It is None for a command such as ``SET x``, which
    uses the one value that a cluster can store without a key.
    """
    check_arguments(targets, *arguments)
    with (
        explain_long_wait(targets),
        targets.open_store(is_read=is_read, wait_seconds=wait_seconds) as store,
        explain_key_errors(store, key),
        nullcontext() if is_read else warn_on_interrupt(),
    ):
        yield store


def execute_for_key(
    targets: TargetServers, key: str | None, *command: str, is_read: bool = False
) -> Chosen:
    """Execute a *command* on *key*; return its log position and its result, as a ``Chosen``."""
    with connect_for_request(targets, *command, key=key, is_read=is_read) as store:
        return chosen_or_raise(store.execute(*command))


def execute_any(
    targets: TargetServers, store: Store, command: Sequence[str], *, hint: str = ""
) -> Chosen:
    """Execute any *command*. Add its syntax to a usage error, or *hint* if it is unknown."""
    name = command[0].upper()
    try:
        return chosen_or_raise(store.execute(name, *command[1:]))
    except ClientError as error:
        failure = to_cli_error(error)
        is_invalid_command = failure.kind == "command"
        if is_invalid_command:
            kind = classify_error(error)
            if hint and kind is ErrorKind.UNKNOWN_COMMAND:
                advice = hint
            else:
                advice = usage_hint(name, kind, targets.usages())
            failure = NoResultError("command", failure.message + advice, EXIT_USAGE)
        raise failure from error
