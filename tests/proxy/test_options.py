"""The command line and the log of ``multipaxos proxy``."""

import logging
from unittest.mock import Mock

import pytest
from click.testing import CliRunner

from multipaxos.cli.proxy import proxy
from multipaxos.proxy import process
from multipaxos.runtime.node.operator_log import LOGGER


@pytest.fixture
def started(monkeypatch: pytest.MonkeyPatch) -> Mock:
    """Replace the proxy's process, so that no socket is opened."""
    monkeypatch.setattr(process, "ProxyProcess", started := Mock(return_value=Mock(exit_code=0)))
    return started


@pytest.mark.parametrize(
    "options, said",
    [("--via redis://127.0.0.1:1/3", "database"), ("--listen redis://127.0.0.1:1", "host:port")],
)
def test_a_database_in_via_and_a_url_in_listen_are_refused(
    started: Mock, options: str, said: str
) -> None:
    """Clients would write to database 0, and a URL is no path."""
    result = CliRunner().invoke(proxy, options)

    assert said in f"{result.output} {result.exception}"
    assert not started.called


@pytest.mark.parametrize("address", ["0.0.0.0:1", "[::]:1"])
def test_the_proxy_may_listen_on_a_wildcard_address(started: Mock, address: str) -> None:
    """A container does not know its own."""
    CliRunner().invoke(proxy, ["--listen", address, "--metrics", address], catch_exceptions=False)

    (options,) = started.call_args.args
    assert str(options.listen) == str(options.metrics) == address


def test_a_clients_admin_command_is_not_attributed_to_the_proxy(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The client port's sentences may have a subject of their own."""
    monkeypatch.setattr(LOGGER, "log", log := Mock())

    process._Log().info_event("admin", "ann asks for FLUSHALL")  # noqa: SLF001 - needs no process

    level, pattern, text = log.call_args.args
    assert (level, pattern % text) == (logging.INFO, "proxy: ann asks for FLUSHALL")
