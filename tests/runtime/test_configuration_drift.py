"""Start-up warnings about differences between the configuration file and the replicated state."""

from dataclasses import replace

from tests.chain.support import CLUSTER_CONFIG

from multipaxos.chain.settings import Settings
from multipaxos.configuration.config import Config, built_in_config
from multipaxos.machines.charter import Charter, Member
from multipaxos.runtime.operations.startup_warnings import configuration_drift


def drift_warnings(config: Config, charter: Charter | None) -> list[str]:
    return list(configuration_drift(config, charter))


def test_a_matching_configuration_gives_no_warning() -> None:
    config = built_in_config(
        servers=3, settings=Settings(sessions_max=CLUSTER_CONFIG.rules.sessions_max)
    )

    assert drift_warnings(config, CLUSTER_CONFIG) == drift_warnings(config, None) == []


def test_a_shorter_list_of_servers_is_noticed() -> None:
    """A server that trusted the shorter list could erase writes that a majority acknowledged."""
    config = built_in_config(
        servers=1, settings=Settings(sessions_max=CLUSTER_CONFIG.rules.sessions_max)
    )

    members, addresses = drift_warnings(config, CLUSTER_CONFIG)

    assert members.startswith("the configuration lists A; the chain's members are A, B, C, and the")
    assert addresses == "the addresses of B, C are unknown: list them in the configuration, too"


def test_a_member_that_the_chain_knows_the_address_of_need_not_be_listed() -> None:
    config = built_in_config(
        servers=3, settings=Settings(sessions_max=CLUSTER_CONFIG.rules.sessions_max)
    )
    added = Member(uid="D", birth="d", peer="10.0.0.4:7101", client="10.0.0.4:7001")
    charter = replace(CLUSTER_CONFIG, members=(*CLUSTER_CONFIG.members, added))

    assert len(drift_warnings(config, charter)) == 1


def test_a_different_sessions_max_is_noticed() -> None:
    """Servers that remembered different clients would diverge permanently."""
    (warning,) = drift_warnings(built_in_config(servers=3), CLUSTER_CONFIG)

    assert warning.startswith("settings.sessions_max is 1024; the chain remembers 9 clients")
