"""Ask all servers for their statuses."""

from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from typing import Any, TypeAlias

from multipaxos.cli.targets import Server, Targets
from multipaxos.client import Client, ClientError, Identity
from multipaxos.configuration.address import parse_address

Found: TypeAlias = Mapping[str, dict[str, Any] | ClientError]
"""Each server's status by its name, or the error that came instead."""


def answered(found: Found) -> dict[str, dict[str, Any]]:
    """Return the statuses of the servers that answered."""
    return {uid: each for uid, each in found.items() if not isinstance(each, ClientError)}


def ask_all(targets: Targets) -> Found:
    """Return each server's status or error by name; all are asked at once."""

    def ask(client: Client) -> dict[str, Any] | ClientError:
        try:
            with client:
                return client.status(timeout_seconds=targets.timeout_seconds)
        except ClientError as error:
            return error

    clients = [targets.client(server) for server in targets.servers.values()]
    with ThreadPoolExecutor(max_workers=len(clients)) as threads:
        return dict(zip(targets.servers, threads.map(ask, clients), strict=True))


def ask_everybody(targets: Targets) -> tuple[Targets, Found]:
    """Return the statuses of all servers, also of members that the configuration lacks."""
    found = dict(ask_all(targets))
    statuses = answered(found).values()
    told = {}
    for status in sorted(statuses, key=lambda status: status["link"]):
        for member in status.get("members") or ():
            if member["client"] is not None:
                where = parse_address(member["client"], member["uid"])
                identity = Identity(targets.config.cluster, member["uid"])
                told[member["uid"]] = Server((where.host, where.port), identity)
    others = {uid: server for uid, server in told.items() if server != targets.servers.get(uid)}
    answers = ask_all(replace(targets, servers=others)) if others else {}
    for uid, answer in answers.items():
        # The chain's address counts, unless only the configured one can be reached from here.
        if not (isinstance(answer, ClientError) and isinstance(found.get(uid), dict)):
            found[uid] = answer
            targets = replace(targets, servers={**targets.servers, uid: others[uid]})
    return targets, found
