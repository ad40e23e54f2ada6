"""
A session that holds many keys attaches them to one session lease, as in etcd, and renews only that.

The session lease is itself a key, and our command TIE attaches other keys to it. An attached key
has no expiry of its own, and the servers remove it once the session lease is gone. So it is valid
for as long as the session lease is. An attachment is permanent: otherwise a request that arrives
late could move a key to a lease that ends sooner than its holder believes.
"""

from collections import OrderedDict
from collections.abc import Sequence
from itertools import islice
from math import inf

from typing_extensions import override

from multipaxos.client.errors import RefusedError
from multipaxos.client.protocol.error_messages import parse_noperm_user
from multipaxos.machines.keyspace.lock_revocation import SESSION_KEY_PREFIX
from multipaxos.recipes.execution.calls import RecipeCall, none_if_refused
from multipaxos.recipes.leasing.leases import (
    SESSION_LEASE_VALUE,
    HeldLease,
    LeaseSet,
    split_into_batches,
)

UNATTACHED_MAX = 10
"""With more unattached keys, a session attaches them. A renewal checks this many attached keys."""
LINKS_PER_SECOND_MAX = 100_000
"""
More links than any cluster commits in a second.

A restore from a backup, or a forced recovery after quorum loss, skips ten times as many log indexes
for each second, so the jump reveals it.
"""


class SessionLeaseSet(LeaseSet):
    """Leases that are all renewed together."""

    @override
    def after_fork(self) -> None:
        super().after_fork()
        self._unattached: dict[HeldLease, None] = {}
        """The leases that are not attached, including the session lease itself."""
        self._attached: OrderedDict[HeldLease, None] = OrderedDict()
        """The attached leases. The next to be verified comes first."""
        self._session_lease: HeldLease | None = None
        self._last_link_and_time = 0, -inf
        """The log index in the latest reply, and when that reply arrived."""

    async def renew_all(self, call: RecipeCall) -> None:
        """Renew everything that is held. *call* sends the requests."""
        await self._renew_and_attach(list(self._unattached), call)

    @override
    async def _auto_renew(self, leases: Sequence[HeldLease], call: RecipeCall) -> None:
        if self.auto_renews_all:
            await self._renew_and_attach(leases, call)
        else:
            await self.renew(leases, call)

    async def _renew_and_attach(self, leases: Sequence[HeldLease], call: RecipeCall) -> None:
        with self._lock:
            to_verify = list(islice(self._attached, UNATTACHED_MAX))
            for lease in to_verify:
                self._attached.move_to_end(lease)
        await self.renew([*to_verify, *leases], call)
        unattached = [
            lease for lease in leases if self.is_held(lease) and lease is not self._session_lease
        ]
        # A key that is listed in another key, its index, must be renewed together with that index.
        unattached = [lease for lease in unattached if lease.index_key is None]
        if len(unattached) > UNATTACHED_MAX:
            await none_if_refused(self._attach(unattached, call))

    async def _attach(self, leases: Sequence[HeldLease], call: RecipeCall) -> None:
        if self._session_lease is None:
            try:
                await self._acquire_session_lease(SESSION_KEY_PREFIX, call)
            except RefusedError as error:
                # The refusal names the user, which a client with a certificate does not know.
                user = parse_noperm_user(error)
                if not user:
                    raise
                await self._acquire_session_lease(f"{SESSION_KEY_PREFIX}{user}/", call)
        for chunk in split_into_batches(leases):
            with self._lock:
                session_lease = self._session_lease
                if session_lease is None:
                    return
                batch = [lease for lease in chunk if lease.session_lease in (None, session_lease)]
                for lease in batch:
                    lease.session_lease = session_lease
            # Renew the session lease too, so that no key ends sooner than its holder was promised.
            attach_commands = [
                ("TIE", lease.key, session_lease.key, lease.value) for lease in batch
            ]
            commands = [*self._renewal_commands(session_lease), *attach_commands]
            expected_values = {session_lease.key: session_lease.value}
            reply = await call.transact(expected_values, *commands)
            if reply.result is None:
                return
            with self._lock:
                for lease in filter(self._unattached.__contains__, batch):
                    del self._unattached[lease]
                    self._attached[lease] = None
                    lease.valid_until = inf

    async def _acquire_session_lease(self, prefix: str, call: RecipeCall) -> None:
        key = f"{prefix}{self.runner.new_id()}"
        release_commands = (("DEL", key),)
        session_lease = HeldLease(key, SESSION_LEASE_VALUE, release_commands)
        # This TIE attaches nothing, but fails the transaction if the servers lack the command.
        await self.acquire(session_lease, {}, ("TIE", key, key, ""), call=call)
        with self._lock:
            if self._session_lease is None and session_lease in self._unattached:
                self._session_lease = session_lease

    @override
    def _observe_link(self, link: int) -> None:
        """Give up the session lease after a restore, which may have changed its attached keys."""
        last_link, observed_at = self._last_link_and_time
        now = self.now()
        self._last_link_and_time = link, now
        plausible_links = LINKS_PER_SECOND_MAX * (1 + now - observed_at)
        if self._session_lease is not None and link - last_link > plausible_links:
            self._mark_lost([self._session_lease])

    @override
    def _monitored_leases(self) -> list[HeldLease]:
        return list(self._unattached) if self.auto_renews_all else self.held_leases

    @override
    def _register(self, lease: HeldLease) -> None:
        super()._register(lease)
        self._unattached[lease] = None

    @override
    def _unregister(self, lease: HeldLease) -> None:
        super()._unregister(lease)
        self._unattached.pop(lease, None)
        self._attached.pop(lease, None)
        if lease is self._session_lease:
            self._session_lease = None
