"""
Logs a warning, with repair advice, when the multipaxos cluster tolerates no further failure.

This runs as a thread in Patroni.
"""

import logging
from collections.abc import Collection
from contextlib import suppress
from functools import partial
from itertools import count
from threading import Event

from multipaxos.client import ClientError
from multipaxos.client.member_list import MemberList
from multipaxos.client.quorum import judge_quorum
from multipaxos.client.sessions.reconfiguration import (
    fetch_member_list,
    to_charter,
    unavailable_voters,
)
from multipaxos.client.transport.backend import run_blocking
from multipaxos.configuration.advice import add_options_to_commands
from multipaxos.patroni.config_section import DcsSettings
from multipaxos.stores.store import Store
from multipaxos.system.clock import boot_seconds

_log = logging.getLogger(__name__)

CHECK_INTERVAL_SECONDS = 7.0
PROBES = 3
"""A member is absent if it answers none of this many probes."""
PROBE_SECONDS = 1.0
"""The interval between two probes."""
CHECKS_PER_REMINDER = 3


def watch_health(section: DcsSettings, key: str, stop_event: Event) -> None:
    """Check and warn periodically until *stop_event* is set. *key* is any key Patroni may read."""
    last_warning = None
    while not stop_event.wait(CHECK_INTERVAL_SECONDS):
        # Patroni's own calls log why no server can be used.
        with suppress(ClientError), section.connect() as store:
            for number in count():
                warning = _check_fault_tolerance(
                    store, key, stop_event, configured_uids=section.config.servers
                )
                if stop_event.is_set():
                    return
                if warning and (warning != last_warning or number % CHECKS_PER_REMINDER == 0):
                    _log.warning(
                        "%s", add_options_to_commands(warning, {"--config": section.path or "FILE"})
                    )
                elif last_warning and not warning:
                    _log.info("the multipaxos store can tolerate a failure again")
                last_warning = warning
                stop_event.wait(CHECK_INTERVAL_SECONDS)


def _fetch_members(store: Store, *, probes_peers: bool = False) -> MemberList:
    """Ask the server of the client *store* for the members; *probes_peers* probes them too."""
    fetch = partial(fetch_member_list, probes_peers=probes_peers)
    return run_blocking(store._run_in_session(fetch))  # noqa: SLF001


def _check_fault_tolerance(
    store: Store, key: str, stop_event: Event, *, configured_uids: Collection[str]
) -> str:
    """Probe the members, and return a warning, or "" if the cluster tolerates a failure."""
    with suppress(ClientError):
        store.exists(key)  # The client fails over if its server is cut off from the majority.
    started_at = boot_seconds()
    link_before_probes = _fetch_members(store).link
    for _ in range(PROBES):
        _fetch_members(store, probes_peers=True)
        stop_event.wait(PROBE_SECONDS)
    members = _fetch_members(store, probes_peers=True)
    return fault_tolerance_warning(
        members,
        boot_seconds() - started_at,
        configured_uids=configured_uids,
        link_before_probes=link_before_probes,
    )


def fault_tolerance_warning(
    members: MemberList,
    probe_seconds: float,
    *,
    configured_uids: Collection[str],
    link_before_probes: int = 0,
) -> str:
    """
    Return why the cluster tolerates no failure and how to repair it, or "" if it is healthy.

    The *members* were probed for *probe_seconds*. A member that has not advanced beyond
    *link_before_probes* is lagging. *configured_uids* are the servers in the configuration.
    """
    membership = to_charter(members)  # The members, with the quorum sizes of both Paxos phases.
    absent = dict(unavailable_voters(members, probe_seconds))
    for member in members.members:
        if member.votes and member.link is not None and member.link <= link_before_probes:
            reason = "sends messages, but does not keep up: a firewall may block its peer port"
            absent.setdefault(member.uid, f"{member.uid} {reason}")
    quorum = judge_quorum(membership.voters, membership.rules, missing=absent)
    needed = quorum.quorum_size
    spare_voters = quorum.failures_tolerated
    if spare_voters > 0:
        return ""
    state = "has stopped" if spare_voters < 0 else "stops at the next failure"
    summary = f"the multipaxos store {state}: it needs {needed} of {', '.join(membership.voters)}"
    # A server that is configured or being added, but has no vote, is meant to become a voter.
    known_uids = (*(member.uid for member in membership.members), *configured_uids)
    new_uid = next((uid for uid in known_uids if uid not in membership.voters), "NEW")
    if not absent:
        add_hint = f"list and start another, and run 'multipaxos members add {new_uid}'"
        return f"{summary}. It takes three servers to tolerate a failure: {add_hint}"
    # Prefer to replace a server that is no longer in the configuration.
    old_uid = min(absent, key=lambda uid: uid in configured_uids)
    joining_member = membership.member(new_uid)
    if spare_voters < 0:
        # That command forces a new cluster from one survivor.
        repair_hint = "If they are gone for good, run 'multipaxos recover'"
    elif joining_member and joining_member.replaces == old_uid:
        repair_hint = f"Or start {new_uid}, which is to replace {old_uid}"
    else:
        repair_hint = (
            f"If {old_uid} is gone for good, run 'multipaxos members replace {old_uid} {new_uid}'"
        )
    reasons = "; ".join(absent.values())
    return f"{summary}, and {reasons}. Bring back {', '.join(absent)}. {repair_hint}"
