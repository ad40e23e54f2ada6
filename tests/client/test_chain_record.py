"""
Tests the chain record: a file in which clients remember that a cluster's chain was replaced.

A client that has seen a successor must refuse servers of the old chain, even after a restart.
"""

from hashlib import sha256
from pathlib import Path

import pytest

from multipaxos.chain.successor_chains import SuccessorChain
from multipaxos.client.discovery.chain_record import (
    ChainRecord,
    _warnings,
    encode_entries,
    encode_successor,
    format_addresses,
)
from multipaxos.client.servers import Servers

A, B, STAGING = ("a", 7001), ("b", 7001), ("staging", 7001)
FIRST_CHAIN = "0123456789abcdef"
SECOND_CHAIN = "0123456789abcde.2"
THIRD_CHAIN = "0123456789abcde.3"


@pytest.fixture(autouse=True)
def _forget_warnings() -> None:
    """Each path gets one warning, and pytest 9.0.0 gives a test the path of an earlier one."""
    _warnings.forget()


@pytest.fixture(autouse=True)
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return the user's state directory, which does not exist yet."""
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    return tmp_path / "state"


def start_client(config: Path | None = None, *endpoints: tuple[str, int]) -> Servers:
    """Return the servers of a client that has just started."""
    return Servers([A], record=ChainRecord(config, endpoints or [A, B]))


def test_nothing_is_written_before_a_recovery_or_restore(home: Path) -> None:
    assert start_client().adopt_chain(FIRST_CHAIN, predecessor="", link=7)

    assert not home.exists()


def test_a_later_client_refuses_all_earlier_chains_but_no_other() -> None:
    start_client().adopt_chain(THIRD_CHAIN, predecessor=FIRST_CHAIN, link=3000)

    assert not start_client(None, B, A).adopt_chain(FIRST_CHAIN, predecessor="", link=9)
    assert not start_client().adopt_chain(SECOND_CHAIN, predecessor=FIRST_CHAIN, link=2000)
    assert start_client().adopt_chain(THIRD_CHAIN, predecessor=FIRST_CHAIN, link=2999)
    assert start_client().adopt_chain("fedcba9876543210", predecessor="", link=1)
    assert start_client().adopt_chain(SECOND_CHAIN, predecessor=THIRD_CHAIN, link=4000)


def test_a_restore_drill_does_not_affect_clients_of_another_configuration(tmp_path: Path) -> None:
    """A practice restore that is not declared a clone creates a successor of production's chain."""
    drill = tmp_path / "drill.toml"
    start_client(drill).adopt_chain(SECOND_CHAIN, predecessor=FIRST_CHAIN, link=2000)

    assert start_client(tmp_path / "real.toml").adopt_chain(FIRST_CHAIN, predecessor="", link=9)
    assert not start_client(drill).adopt_chain(FIRST_CHAIN, predecessor="", link=9)


@pytest.mark.parametrize(
    "text, is_refused",
    [
        (f'{{"chain_id": "{SECOND_CHAIN}", "succeeds": "{FIRST_CHAIN}", "link": 2000}}\n', True),
        (f'{{"chain_id": "{SECOND_CHAIN}", "succeeds": "{FIRST_CHAIN}", "link": "2000"}}', False),
        ("[]", False),
        ("", False),
    ],
)
def test_a_chain_file_beside_the_configuration_is_obeyed_if_valid(
    tmp_path: Path, text: str, is_refused: bool, caplog: pytest.LogCaptureFixture
) -> None:
    (tmp_path / "cluster.chain").write_text(text)

    servers = start_client(tmp_path / "cluster.toml")

    assert servers.adopt_chain(FIRST_CHAIN, predecessor="", link=9) != is_refused
    assert (f"Cannot read {tmp_path / 'cluster.chain'}" in caplog.text) != is_refused


def test_a_client_that_cannot_write_its_record_still_refuses_old_chains(home: Path) -> None:
    home.touch()
    servers = start_client()

    assert servers.adopt_chain(SECOND_CHAIN, predecessor=FIRST_CHAIN, link=2000)

    assert servers.chain_record is not None
    assert servers.chain_record.write_error.startswith("cannot write")
    assert "was given up" in str(servers.obsolete_chain_reason(FIRST_CHAIN, predecessor="", link=9))


def test_a_write_that_failed_is_tried_again(home: Path) -> None:
    home.touch()
    servers = start_client()
    servers.adopt_chain(SECOND_CHAIN, predecessor=FIRST_CHAIN, link=2000)
    home.unlink()

    servers.adopt_chain(SECOND_CHAIN, predecessor=FIRST_CHAIN, link=2001)

    assert servers.chain_record is not None
    assert not servers.chain_record.write_error
    assert not start_client().adopt_chain(FIRST_CHAIN, predecessor="", link=9)


def test_a_record_is_found_from_any_working_directory(tmp_path: Path) -> None:
    start_client(tmp_path / "cluster.toml").adopt_chain(
        SECOND_CHAIN, predecessor=FIRST_CHAIN, link=2000
    )

    assert not start_client(tmp_path / "clients/../cluster.toml").adopt_chain(
        FIRST_CHAIN, predecessor="", link=9
    )


def test_unlisted_addresses_obey_the_configuration_but_keep_their_own_record(
    tmp_path: Path,
) -> None:
    """Such addresses may belong to a former server, or to a practice restore."""
    config = tmp_path / "cluster.toml"
    start_client(config).adopt_chain(SECOND_CHAIN, predecessor=FIRST_CHAIN, link=2000)

    def unlisted_client() -> Servers:
        return Servers([B], record=ChainRecord(config, [B], configured_endpoints=[A]))

    assert not unlisted_client().adopt_chain(FIRST_CHAIN, predecessor="", link=9)
    assert unlisted_client().adopt_chain(THIRD_CHAIN, predecessor=SECOND_CHAIN, link=3000)
    assert not unlisted_client().adopt_chain(SECOND_CHAIN, predecessor=FIRST_CHAIN, link=2001)
    assert start_client(config).adopt_chain(SECOND_CHAIN, predecessor=FIRST_CHAIN, link=2001)


def test_a_record_applies_only_to_the_cluster_that_it_was_made_for(tmp_path: Path) -> None:
    """One path holds the configuration of production, then of staging, and of production again."""
    config = tmp_path / "cluster.toml"
    start_client(config, A, B).adopt_chain(SECOND_CHAIN, predecessor=FIRST_CHAIN, link=2000)

    start_client(config, STAGING).adopt_chain(THIRD_CHAIN, predecessor=SECOND_CHAIN, link=3000)

    assert start_client(config, A, B).adopt_chain(SECOND_CHAIN, predecessor=FIRST_CHAIN, link=2001)
    assert not start_client(config, B, ("new", 7001)).adopt_chain(
        FIRST_CHAIN, predecessor="", link=9
    )
    assert not start_client(config, STAGING).adopt_chain(
        SECOND_CHAIN, predecessor=FIRST_CHAIN, link=2001
    )


def test_a_record_copied_from_staging_does_not_affect_production(tmp_path: Path) -> None:
    staging = SuccessorChain(SECOND_CHAIN, FIRST_CHAIN, 2000)
    (tmp_path / "cluster.chain").write_text(encode_successor(staging))
    (tmp_path / "cluster.chains").write_text(encode_entries({staging: format_addresses([STAGING])}))

    config = tmp_path / "cluster.toml"
    assert start_client(config, A).adopt_chain(FIRST_CHAIN, predecessor="", link=9)
    assert not start_client(config, STAGING).adopt_chain(FIRST_CHAIN, predecessor="", link=9)


def test_a_legacy_record_is_obeyed_and_the_error_names_its_file(home: Path, tmp_path: Path) -> None:
    """A legacy record has no addresses until a client connects to its chain again."""
    config = tmp_path / "cluster.toml"
    legacy_path = home / "multipaxos-chains" / sha256(bytes(config)).hexdigest()[:16]
    legacy_path.parent.mkdir(parents=True)
    legacy_path.write_text(
        f'{{"chain_id": "{SECOND_CHAIN}", "succeeds": "{FIRST_CHAIN}", "link": 2000}}\n'
    )

    assert f"delete {legacy_path} instead" in str(
        start_client(config).obsolete_chain_reason(FIRST_CHAIN, predecessor="", link=9)
    )
    start_client(config, STAGING).adopt_chain(SECOND_CHAIN, predecessor=FIRST_CHAIN, link=2001)
    assert start_client(config).adopt_chain(FIRST_CHAIN, predecessor="", link=9)
    reason = start_client(config, STAGING).obsolete_chain_reason(
        FIRST_CHAIN, predecessor="", link=9
    )
    assert f"delete {legacy_path}.chains and {legacy_path} instead" in str(reason)


@pytest.mark.parametrize("text", ["", "{}", "[1]", '[{"addresses": "a"}]', None])
def test_a_damaged_record_gets_one_warning(
    home: Path, text: str | None, caplog: pytest.LogCaptureFixture
) -> None:
    """Our Redis proxy reads the record every second."""
    start_client().adopt_chain(SECOND_CHAIN, predecessor=FIRST_CHAIN, link=2000)
    (path,) = home.rglob("*.chains")
    path.unlink()
    if text is None:
        path.mkdir()
    else:
        path.write_text(text)

    for _ in range(2):
        start_client()

    assert caplog.text.count(f"Cannot read {path}") == 1
