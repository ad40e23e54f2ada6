"""Send one request through the client library."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager, nullcontext

from multipaxos.chain.links import Chosen
from multipaxos.cli.entry import EXIT_USAGE, BadInputError
from multipaxos.cli.failures import NoResultError, failure_of, interruption_told
from multipaxos.cli.hints import keys_explained, usage_hint, wait_explained
from multipaxos.cli.targets import Targets
from multipaxos.client import ClientError, Value
from multipaxos.client.calls import chosen_in
from multipaxos.client.fixed_texts import ErrorKind, kind_of
from multipaxos.machines.texts import length_of, text_from


def check_texts(targets: Targets, *texts: str) -> None:
    """Refuse texts that the servers would refuse; exit code 2."""
    for text in texts:
        try:
            size = length_of(text_from(text))
        except UnicodeEncodeError:
            raise BadInputError("The value is not UTF-8 text.") from None
        if size > targets.config.value_bytes_max:
            raise BadInputError(
                f"The value is too large: it has {size} bytes, and limits.value_bytes_max allows "
                f"{targets.config.value_bytes_max}."
            )


@contextmanager
def asking(
    targets: Targets,
    *texts: str,
    key: str | None = None,
    is_read: bool = False,
    wait_seconds: float = 0,
) -> Iterator[Value]:
    """
    Connect for a request with these *texts*, and explain whatever goes wrong or takes long.

    The request is about *key*, or about a state without keys if that is None.
    """
    check_texts(targets, *texts)
    with (
        wait_explained(targets),
        targets.value(is_read=is_read, wait_seconds=wait_seconds) as value,
        keys_explained(value, key),
        nullcontext() if is_read else interruption_told(),
    ):
        yield value


def ask(targets: Targets, key: str | None, *command: str, is_read: bool = False) -> Chosen:
    """Execute a *command* about *key*; return its link and its result."""
    with asking(targets, *command, key=key, is_read=is_read) as value:
        return chosen_in(value.execute(*command))


def execute_any(
    targets: Targets, value: Value, command: Sequence[str], *, hint: str = ""
) -> Chosen:
    """Execute any *command*. An error shows its right form, or *hint* if it is unknown."""
    name = command[0].upper()
    try:
        return chosen_in(value.execute(name, *command[1:]))
    except ClientError as error:
        failure = failure_of(error)
        if failure.kind == "command":
            kind = kind_of(error)
            is_unknown = hint and kind is ErrorKind.UNKNOWN_COMMAND
            more = hint if is_unknown else usage_hint(name, kind, targets.usages())
            failure = NoResultError("command", failure.message + more, EXIT_USAGE)
        raise failure from error
