"""Warnings for a configuration that disagrees with the chain, which takes precedence."""

from collections.abc import Iterator

from multipaxos.configuration.address import address_or_none
from multipaxos.configuration.config import Config
from multipaxos.machines.charter import Charter


def differences(config: Config, charter: Charter | None) -> Iterator[str]:
    """Describe each difference in members or rules between *config* and *charter*."""
    if charter is None:
        return
    members = [member.uid for member in charter.members]
    if sorted(members) != sorted(config.servers):
        yield (
            f"the configuration lists {', '.join(config.servers)}; the chain's members are "
            f"{', '.join(members)}, and the chain's list counts ('multipaxos members' changes it)"
        )
    lost = [m.uid for m in charter.members if not m.peer and m.uid not in config.servers]
    if lost:
        yield f"the addresses of {', '.join(lost)} are unknown: list them in the configuration, too"
    for member in charter.members:
        listed = config.servers.get(member.uid)
        told = (address_or_none(member.peer), address_or_none(member.client))
        if member.peer and listed is not None and told != (listed.peer, listed.client):
            yield (
                f"the configuration has {member.uid} at {listed.peer} and {listed.client}; the "
                f"chain has it at {member.peer} and {member.client}, which counts unless it "
                "answers only at the configured peer address"
            )
    configured, kept = config.settings.sessions_max, charter.rules.sessions_max
    if configured != kept:
        yield (
            f"settings.sessions_max is {configured}; the chain remembers {kept} clients, and the "
            "chain's number counts ('multipaxos rules' changes it)"
        )
