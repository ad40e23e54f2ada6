"""Why a keeper gives up its Valkey. It then starts a new one, from the log."""

from multipaxos.errors import MultipaxosError

HOW_TO_FREE_SPACE = (
    "delete keys, or raise the quota with 'multipaxos rules set quota_mib', and give each server "
    "four times as much memory"
)


class KeeperError(MultipaxosError):
    """The keeper cannot go on with its present Valkey."""


class ValkeyError(KeeperError):
    """Valkey has ended, hangs, or has answered something unexpected."""


class FencedError(KeeperError):
    """Somebody else has changed the log, so this keeper may not write to it."""


class ClusterFullError(KeeperError):
    """A write fits neither into the cluster's quota nor into its reserve."""

    def __init__(self, cause: str = "the cluster is full, and so is its reserve") -> None:
        super().__init__(f"{cause}: {HOW_TO_FREE_SPACE}")


class MissingKeyError(KeeperError):
    """Somebody has deleted a key that the head names."""


class FormatError(MultipaxosError):
    """The stored keys are not in a format that this release knows. Starting again cannot help."""


class ForeignHeadError(FormatError):
    """No keeper of any release has written this head."""
