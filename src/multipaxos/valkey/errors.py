"""The errors of a keeper."""

from multipaxos.errors import MultipaxosError

HOW_TO_FREE_SPACE = (
    "delete keys, or raise the quota with 'multipaxos rules set quota_mib', and give each server "
    "four times as much memory"
)
"""The quota limits the size of the cluster's data. It is a replicated setting, or "rule"."""


class KeeperError(MultipaxosError):
    """The keeper must discard its Valkey process, and start a new one from the log."""


class ValkeyError(KeeperError):
    """Valkey has ended, hangs, or has answered something unexpected."""


class FencedError(KeeperError):
    """Somebody else has changed the log, so this keeper may not write to it."""


class ClusterFullError(KeeperError):
    """A write fits neither into the cluster's quota nor into the reserve space beyond it."""

    def __init__(self, cause: str = "the cluster is full, and so is its reserve") -> None:
        super().__init__(f"{cause}: {HOW_TO_FREE_SPACE}")


class MissingKeyError(KeeperError):
    """Somebody has deleted a chunk of the current snapshot or log."""


class FormatError(MultipaxosError):
    """The stored keys are not in a format that this release knows. Starting again cannot help."""


class ForeignHeadError(FormatError):
    """Another program has written the key of the head record, which lists the committed chunks."""
