"""Explains why a replica's processes cannot use local copies, or else allows the copies."""

from collections.abc import Iterator, Mapping

from multipaxos.django.cluster_status import fetch_statuses
from multipaxos.health.statuses import StatusResponses, successful_statuses
from multipaxos.joining.identity import ClientOnly, find_local_entry
from multipaxos.joining.settings import JoinSettings
from multipaxos.machines.keyspace.copy_rule import RULE_KEY_BY_DATABASE, switch_on_command
from multipaxos.server_status import ServerStatus
from multipaxos.stores.store import Store
from multipaxos.system.change_table import ChangeTable, why_unsupported

STATUS_SECONDS = 3.0
NO_VOTER = "this replica is no voter, and so is not told of changes"


def why_no_copies(settings: JoinSettings, responses: StatusResponses) -> str | None:
    """Return a reason that follows "because"; None if there is none. Raises ConfigError."""
    local_entry = find_local_entry(settings)
    if isinstance(local_entry, ClientOnly):
        return NO_VOTER
    statuses = successful_statuses(responses)
    return why_unsupported() or next(_obstacles(settings, local_entry.uid, statuses), None)


def _obstacles(
    settings: JoinSettings, own_uid: str, statuses: Mapping[str, ServerStatus]
) -> Iterator[str]:
    """Yield the reasons, the most lasting first. Only the first one may be requested."""
    # The members count, and not the list of voters, which may name former or future members.
    own_status = statuses.get(own_uid) or ServerStatus(uid=own_uid)
    voters = own_status.voters or [own_uid]
    if own_uid not in voters:
        yield NO_VOTER
    for uid in voters:
        if uid in statuses and statuses[uid].local_copies is None:
            yield f"server {uid} does not support local copies"
    yield from (f"server {uid} does not answer" for uid in voters if uid not in statuses)
    if not own_status.members:
        yield "its server has not joined the cluster yet"
    own_copies = own_status.local_copies
    assert own_copies is not None, "a reason was yielded above"
    if own_copies.problem:
        yield f"its server {own_copies.problem}"
    if own_copies.has_table and ChangeTable.open(settings.directory) is None:
        yield "this process does not share its server's release, user, PID namespace or clock"


def allow_copies(store: Store, settings: JoinSettings, database: int) -> str | None:
    """
    Allow copies of *database* through *store*, which is that of database 0; or return why not.

    Raises ClientError and ConfigError.
    """
    is_hopeless = why_unsupported() or isinstance(find_local_entry(settings), ClientOnly)
    responses = {} if is_hopeless else fetch_statuses(settings, STATUS_SECONDS)
    reason = why_no_copies(settings, responses)
    if reason is None and not store.exists(RULE_KEY_BY_DATABASE[database]):
        store.call(*switch_on_command(database))
    return reason
