"""Links recorded by old releases replay with the same results, and old chains can be upgraded."""

from dataclasses import replace
from pathlib import Path
from typing import ClassVar

import pytest
from harness.virtual.cluster import Cluster
from tests.commands.replay import replay

from multipaxos.chain.messages import CURRENT_RELEASE
from multipaxos.machines.dictionary import Dictionary, SecondDictionary, ThirdDictionary
from multipaxos.machines.maps import Map
from multipaxos.machines.register import Register
from multipaxos.machines.state_machine import CommandForm, Failure
from multipaxos.machines.texts import BASE64_PREFIX, value_from_bytes
from multipaxos.machines.texts.escapes import text_of

OLD_LINKS_DIRECTORY = Path(__file__).with_name("old_links")


@pytest.mark.slow
@pytest.mark.parametrize(
    "path", sorted(OLD_LINKS_DIRECTORY.glob("*.jsonl")), ids=lambda path: path.stem
)
def test_old_links_replay_as_they_did_in_their_release(path: Path) -> None:
    """The links are random. Each release's own code recorded the expected outcomes."""
    lines = path.read_text().splitlines()
    links = [line for line in lines if line.startswith("[")]

    for link, actual, recorded in zip(
        links, replay(lines), path.with_suffix(".txt").read_text().split(), strict=True
    ):
        assert actual == recorded, (
            f"{link} has changed: see 'Add a Redis command' in CONTRIBUTING.md"
        )


def test_the_newest_version_has_old_links() -> None:
    """Without recorded links, no test would notice a change to the version after its release."""
    assert any(
        f'"version": {CURRENT_RELEASE},' in path.read_text()
        for path in OLD_LINKS_DIRECTORY.glob("*.jsonl")
    )


@pytest.mark.parametrize("data", [b"\xff", b"a\0", BASE64_PREFIX.encode() + b"QQ=="])
def test_the_upgrade_to_version_4_encodes_binary_values_in_base64(data: bytes) -> None:
    old = text_of(data)
    new = value_from_bytes(data)

    assert Dictionary().of_version(4).upgraded(Map({old: old, "b": (old, 5), "c": "é"})) == Map(
        {old: new, "b": (new, 5), "c": "é"}
    )
    assert Register().of_version(4).upgraded(old) == new
    assert ThirdDictionary().upgraded(Map(a=old)) == Map(a=old)


def test_a_chain_switches_versions_only_when_every_member_has_answered() -> None:
    cluster = Cluster()
    cluster.ask("SET a 1")
    cluster.config = replace(cluster.config, hold_version=True)
    cluster.restart_with_settings(machine_version=3)
    cluster.config = replace(cluster.config, hold_version=False)
    cluster.cut_off = {"C"}
    cluster.stop("ABC")
    cluster.start("ABC")
    cluster.run(10)
    client = cluster.connect()
    assert "still at version 3" in client.ask("COPY", "a", "b")

    cluster.cut_off = set()
    cluster.run_until(
        lambda: all(
            server.replica.machine.version == CURRENT_RELEASE for server in cluster.servers.values()
        )
    )

    assert client.ask_all(["COPY", "a", "b"], ["CAS", "b", "1", "c"]) == [1, "OK"]


def test_a_custom_subclass_keeps_its_old_behavior() -> None:
    """A subclass has its own version numbers, so our upgrades must not change its old links."""

    class Custom(Dictionary):
        forms: ClassVar = {**Dictionary.forms, "COPY": CommandForm(usage="COPY")}

    class Older(SecondDictionary):
        pass

    binary = text_of(b"\xff")

    assert Custom().apply(Map(), ("SET", "k", binary))[0] == Map(k=binary)
    assert (
        Custom().upgraded(Map(k=binary))
        == Custom().upgraded_from(1, Map(k=binary))
        == Map(k=binary)
    )
    # `refusal` returns the validation error, and GETSTAMP reads a key's version stamp.
    assert Custom().refusal(("COPY",)) is None
    assert Custom().apply(Map(k="v"), ("GETSTAMP", "k"))[1] is None
    assert isinstance(Older().apply(Map(), ("GETPREFIX", "k"))[1], Failure)
