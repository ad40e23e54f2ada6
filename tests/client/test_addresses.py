"""Tests how the client library and the CLI's ``--via`` parse server addresses and Redis URLs."""

import traceback

import pytest
from click.testing import CliRunner

from multipaxos import BadArgumentError, connect
from multipaxos.cli import main
from multipaxos.client.sessions.addresses import ParsedAddresses, parse_addresses


@pytest.mark.parametrize(
    "addresses",
    [
        "a:1,b:2, [::1]:3",
        ["a:1", "b:2", "[::1]:3"],
        ("a:1 ", " b:2", "[::1]:3"),
        "redis://a:1/0, REDIS://b:2/,redis://[::1]:3",
        "redis://default:one,two@a:1/0,b:2,[::1]:3",
    ],
)
def test_addresses_may_be_a_string_or_a_list(addresses: str | list[str]) -> None:
    assert parse_addresses(addresses).endpoints() == (("a", 1), ("b", 2), ("::1", 3))


@pytest.mark.parametrize(
    "login, password",
    [
        ("", None),
        ("default@", None),
        (":@", None),
        (":secret@", "secret"),
        ("default:secret@", "secret"),
        (":a%40b%2Fc@", "a@b/c"),
        (":a/b+c=,d?#:@@", "a/b+c=,d?#:@"),
    ],
)
def test_a_url_may_hold_the_password(login: str, password: str | None) -> None:
    parsed = parse_addresses(f"rediss://{login}host/0")

    assert parsed == ParsedAddresses(
        servers=("host:6379",), uses_tls=True, database=0, password=password
    )


def test_a_url_may_name_a_user() -> None:
    parsed = parse_addresses("redis://ann%40example.org:secret@a:1, b:2")

    assert (parsed.user, parsed.password) == ("ann@example.org", "secret")


@pytest.mark.parametrize(
    "addresses",
    ["", [], "a", "a:0", "a:70000", "a:1,,b:2", [7], None, 7, b"a:1", "0.0.0.0:1", ["a:1,b:2"]],
)
def test_an_invalid_address_is_refused(addresses: str | list[str]) -> None:
    with pytest.raises(BadArgumentError, match="addresses"):
        parse_addresses(addresses).endpoints()


@pytest.mark.parametrize(
    "url, cause",
    [
        ("redis://:secret@127.0.0.1:1/16", "from 0 to 15, not 16"),
        ("redis://:secret@127.0.0.1:1/1,127.0.0.1:2/2", "different databases"),
        ("redis://:secret@127.0.0.1:0", "port from 1"),
        ("redis://:secret@127.0.0.1:1/x", "must look like"),
        ("redis://:secret", "must look like"),
        ("redis://default:secret", "must look like"),
        ("redis://a b:secret@127.0.0.1:1", "USER:PASSWORD"),
        ("redis://ann:secret@a:1,redis://bob:secret@b:1", "different users"),
        ("redis://secret@127.0.0.1:1", "USER:PASSWORD"),
        ("redis://127.0.0.1:1?password=secret,secret", "take no options"),
        ("http://:secret,secret@127.0.0.1:1", "must begin with redis://"),
        (":secret@127.0.0.1:1", "must begin with redis://"),
        ("redis://:secret@127.0.0.1:1,redis://:other@127.0.0.1:2", "different passwords"),
    ],
)
def test_an_error_names_the_cause_but_never_the_password(url: str, cause: str) -> None:
    with pytest.raises(BadArgumentError, match=cause) as caught:
        connect(url)
    runs = [CliRunner().invoke(main, [name, "--via", url]) for name in ("get", "watch", "bench")]

    assert "secret" not in "".join(traceback.format_exception(caught.value))
    for run in runs:
        assert run.exit_code == 2
        assert cause in run.output
        assert "secret" not in run.output
