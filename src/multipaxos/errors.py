"""
The base class of all errors that this package raises, and a helper to capitalize their messages.

::

    MultipaxosError
    ├── ClientError                errors of clients: see multipaxos.client.errors
    ├── NotRunningError            the embedded server was not started, or has stopped
    ├── NotStartedError            a server cannot start: an address is taken, say
    ├── ConfigError                the configuration is invalid
    ├── StorageError               the state cannot be read, or made durable
    ├── UnknownMachineError        there is no such state machine (also a ValueError)
    ├── LockLostError              a lock is not held, or no longer
    └── TraceError and others      errors of the tracing and simulation tools
"""


class MultipaxosError(Exception):
    """Any error of this package; its message is written for people."""


def capitalized(message: str) -> str:
    """Return *message* with a capital first letter; unlike ``str.capitalize``, keep the rest."""
    return message[:1].upper() + message[1:]


def as_sentence(message: object) -> str:
    """Return *message*, usually an error, with a capital letter and a full stop."""
    text = str(message)
    if not text.endswith((".", "?", "!")):
        text += "."
    return capitalized(text)
