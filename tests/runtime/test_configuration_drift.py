"""A server says where its configuration differs from the chain, whose word counts."""

from dataclasses import replace

from tests.chain.support import CHARTER

from multipaxos.chain.settings import Settings
from multipaxos.configuration.config import Config, built_in_config
from multipaxos.machines.charter import Charter, Member
from multipaxos.runtime.operations.cautions import differences


def said(config: Config, charter: Charter | None) -> list[str]:
    """Return the sentences."""
    return list(differences(config, charter))


def test_a_matching_configuration_gives_no_warning() -> None:
    """Neither does a chain without a charter."""
    config = built_in_config(3, settings=Settings(sessions_max=CHARTER.rules.sessions_max))

    assert said(config, CHARTER) == said(config, None) == []


def test_a_shorter_list_of_servers_is_noticed() -> None:
    """It would have been enough to erase what a majority had acknowledged."""
    config = built_in_config(1, settings=Settings(sessions_max=CHARTER.rules.sessions_max))

    members, addresses = said(config, CHARTER)

    assert members.startswith("the configuration lists A; the chain's members are A, B, C, and the")
    assert addresses == "the addresses of B, C are unknown: list them in the configuration, too"


def test_a_member_that_the_chain_knows_the_address_of_need_not_be_listed() -> None:
    """It was added while the cluster ran."""
    config = built_in_config(3, settings=Settings(sessions_max=CHARTER.rules.sessions_max))
    added = Member(uid="D", birth="d", peer="10.0.0.4:7101", client="10.0.0.4:7001")

    assert len(said(config, replace(CHARTER, members=(*CHARTER.members, added)))) == 1


def test_a_different_sessions_max_is_noticed() -> None:
    """Servers that remembered different clients would diverge permanently."""
    (sentence,) = said(built_in_config(3), CHARTER)

    assert sentence.startswith("settings.sessions_max is 1024; the chain remembers 9 clients")
