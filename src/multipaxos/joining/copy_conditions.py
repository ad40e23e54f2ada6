"""Explains why a replica's processes cannot use local copies, or else allows the copies."""

from multipaxos.client.errors import ClientError
from multipaxos.client.value import Value
from multipaxos.health.statuses import StatusResponses
from multipaxos.joining.cluster_status import fetch_statuses
from multipaxos.joining.identity import ClientOnly, find_local_entry
from multipaxos.joining.settings import JoinSettings
from multipaxos.machines.keyspace.copy_rule import switch_on_command
from multipaxos.system.change_table import why_unsupported

STATUS_SECONDS = 3.0


def why_no_copies(settings: JoinSettings, responses: StatusResponses) -> str | None:
    """Return a reason that follows "because"; None if there is none. Raises ConfigError."""
    if reason := why_unsupported():
        return reason
    local_entry = find_local_entry(settings)
    if isinstance(local_entry, ClientOnly):
        return "this replica is no voter, and so has no server to tell it of changes"
    for uid, status in sorted(responses.items()):
        if isinstance(status, ClientError):
            return f"server {uid} does not answer"
        if "local_copies" not in status:
            return f"server {uid} runs a release before 0.14.0, or has lease_reads=false"
        if uid == local_entry.uid and (problem := status["local_copies"]["problem"]):
            return f"its server {problem}"
    return None


def allow_copies(store: Value, settings: JoinSettings, database: int) -> str | None:
    """
    Allow copies of *database* through *store*, which is that of database 0; or return why not.

    Raises ClientError and ConfigError.
    """
    if reason := why_no_copies(settings, {}):
        return reason  # This needs no request.
    responses = fetch_statuses(settings, STATUS_SECONDS)
    if reason := why_no_copies(settings, responses):
        return reason
    statuses = [status for status in responses.values() if not isinstance(status, ClientError)]
    if any(database not in status["local_copies"]["databases"] for status in statuses):
        store.call(*switch_on_command(database))
    return None
