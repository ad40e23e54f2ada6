"""What a client knows of recoveries and restores from before its start."""

from pathlib import Path

import pytest

from multipaxos.client.chain_record import ChainRecord
from multipaxos.client.servers import Servers

A, B = ("a", 7001), ("b", 7001)
FIRST, SECOND, THIRD = "0123456789abcdef", "0123456789abcde.2", "0123456789abcde.3"


@pytest.fixture(autouse=True)
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return the user's state directory, which does not exist yet."""
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    return tmp_path / "state"


def started(config: Path | None = None, *endpoints: tuple[str, int]) -> Servers:
    """Return the servers of a client that has just started."""
    return Servers([A], record=ChainRecord(config, endpoints or [A, B]))


def test_nothing_is_written_before_a_disaster(home: Path) -> None:
    """Most programs never leave a file behind."""
    assert started().follow(FIRST, succeeds="", link=7)

    assert not home.exists()


def test_a_later_client_refuses_all_earlier_chains_but_no_other() -> None:
    """It follows further disasters, and may use a cluster that has begun anew."""
    started().follow(THIRD, succeeds=FIRST, link=3000)

    assert not started(None, B, A).follow(FIRST, succeeds="", link=9)
    assert not started().follow(SECOND, succeeds=FIRST, link=2000)
    assert started().follow(THIRD, succeeds=FIRST, link=2999)
    assert started().follow("fedcba9876543210", succeeds="", link=1)
    assert started().follow(SECOND, succeeds=THIRD, link=4000)


def test_a_drill_does_not_turn_the_clients_of_another_configuration_away(tmp_path: Path) -> None:
    """A restored copy is a successor of the real cluster too."""
    started(tmp_path / "drill.toml").follow(SECOND, succeeds=FIRST, link=2000)

    assert started(tmp_path / "real.toml").follow(FIRST, succeeds="", link=9)
    assert not started(tmp_path / "drill.toml").follow(FIRST, succeeds="", link=9)


@pytest.mark.parametrize(
    "text, is_refused",
    [
        (f'{{"chain_id": "{SECOND}", "succeeds": "{FIRST}", "link": 2000}}\n', True),
        (f'{{"chain_id": "{SECOND}", "succeeds": "{FIRST}", "link": "2000"}}', False),
        ("[]", False),
        ("", False),
    ],
)
def test_an_operator_names_the_chain_beside_the_configuration(
    tmp_path: Path, text: str, is_refused: bool
) -> None:
    """An unusable file does not keep the client from working."""
    (tmp_path / "cluster.chain").write_text(text)

    assert started(tmp_path / "cluster.toml").follow(FIRST, succeeds="", link=9) != is_refused


def test_a_client_that_cannot_write_goes_on(home: Path) -> None:
    """It still never goes back while it runs."""
    home.touch()
    servers = started()

    assert servers.follow(SECOND, succeeds=FIRST, link=2000)

    assert servers.record is not None
    assert servers.record.trouble.startswith("cannot write")
    assert "was given up" in str(servers.why_over(FIRST, succeeds="", link=9))


def test_a_write_that_failed_is_tried_again(home: Path) -> None:
    """The client learns the members again from time to time."""
    home.touch()
    servers = started()
    servers.follow(SECOND, succeeds=FIRST, link=2000)
    home.unlink()

    servers.follow(SECOND, succeeds=FIRST, link=2001)

    assert servers.record is not None
    assert not servers.record.trouble
    assert not started().follow(FIRST, succeeds="", link=9)


def test_a_record_is_found_from_any_working_directory(tmp_path: Path) -> None:
    """The path of the configuration may then lead through a parent."""
    started(tmp_path / "cluster.toml").follow(SECOND, succeeds=FIRST, link=2000)

    assert not started(tmp_path / "clients/../cluster.toml").follow(FIRST, succeeds="", link=9)


def test_unlisted_addresses_obey_the_configuration_but_keep_their_own_record(
    tmp_path: Path,
) -> None:
    """They may be those of an old server, or of a drill."""
    config = tmp_path / "cluster.toml"
    started(config).follow(SECOND, succeeds=FIRST, link=2000)

    def elsewhere() -> Servers:
        return Servers([B], record=ChainRecord(config, [B], is_listed=False))

    assert not elsewhere().follow(FIRST, succeeds="", link=9)
    assert elsewhere().follow(THIRD, succeeds=SECOND, link=3000)
    assert not elsewhere().follow(SECOND, succeeds=FIRST, link=2001)
    assert started(config).follow(SECOND, succeeds=FIRST, link=2001)
