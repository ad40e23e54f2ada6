"""Say why a command waits, if the reason is that its cluster has not been founded."""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from threading import Event, Thread

import click

from multipaxos.cli.targets import EXPLANATION_SECONDS_MAX, Targets
from multipaxos.client import ClientError
from multipaxos.trace import printable

PATIENCE_SECONDS = 1.0
NO_CHAIN = "no memory: waiting for "
"""How the phase of a server without a chain begins; the servers that it waits for follow."""


@contextmanager
def wait_explained(targets: Targets) -> Iterator[None]:
    """If the block takes long, ask a server why, and tell the user on standard error."""
    is_done = Event()

    def explain() -> None:
        if targets.as_json or is_done.wait(PATIENCE_SECONDS):
            return
        with suppress(ClientError, OSError), targets.client() as client:
            status = client.status(timeout_seconds=EXPLANATION_SECONDS_MAX)
            sentence = _why_waiting(str(status.get("uid")), str(status.get("phase")))
            if sentence is not None and not is_done.is_set():
                click.echo(printable(sentence), err=True)

    Thread(target=explain, daemon=True).start()
    try:
        yield
    finally:
        is_done.set()


def _why_waiting(uid: str, phase: str) -> str | None:
    """Return the explanation if server *uid*, in this *phase*, waits for a founder."""
    missing = phase.removeprefix(NO_CHAIN)
    if missing in (phase, "nobody"):
        return None
    return (
        f"waiting: server {uid} has no state yet, and has not heard from {missing}. "
        f"A new cluster needs all its servers for its first start: start {missing}."
    )
