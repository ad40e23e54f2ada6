"""
Tests how a keeper reads the user's valkey.conf.

Clients connect to the keeper instead of Valkey, so the keeper must enforce the file's access
restrictions itself, or refuse to start.
"""

import ssl
from contextlib import nullcontext
from pathlib import Path

import pytest

from multipaxos.configuration.address import Address, ConfigError
from multipaxos.valkey.access import check_access, restrict_tls
from multipaxos.valkey.settings import ValkeySettings, read_settings


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("newline", ["\n", "\r\n"])
def test_file_is_read_in_any_common_encoding_and_newline_style(
    tmp_path: Path, encoding: str, newline: str
) -> None:
    (tmp_path / "1 more.conf").write_text("Port 6379\nloadmodule 'my module.so' a\n")
    (tmp_path / "users.acl").write_text("user ann on >é\n", encoding, newline=newline)
    text = f"maxmemory 1gb\n\n # port\ndir '{tmp_path}'\ninclude \"? more.conf\"\naclfile users.acl"
    (tmp_path / "valkey.conf").write_text(text, encoding, newline=newline)

    settings = read_settings(tmp_path / "valkey.conf")

    module = f'loadmodule "{tmp_path}/my module.so" a'
    assert [directive.text() for directive in settings.effective_directives] == [
        "maxmemory 1gb",
        module,
        "user ann on >é",
    ]
    assert [*settings.ignored] == ["dir", "port"]


@pytest.mark.parametrize(
    "text, cause",
    [
        ("include valkey.conf", "includes itself"),
        ("include missing.conf", "cannot read .*missing.conf"),
        ("\ninclude 'a", "line 2: a quotation mark is missing"),
        ("aclfile valkey.conf", "must begin with 'user'"),
        ("aclfile", "line 1: aclfile needs a value"),
        ('rename-command CONFIG ""', "needs the command CONFIG"),
        ("rename-command DEL remove", "line 1: multipaxos needs the command DEL"),
        ("user multipaxos-keeper off", "needs the user"),
        ("maxclients 2", "line 1: maxclients must be higher"),
        ("REDIS0011\0", "is not a text file"),
    ],
)
def test_bad_file_is_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, text: str, cause: str
) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "valkey.conf").write_text(text)

    with pytest.raises(ConfigError, match=cause):
        read_settings(tmp_path / "valkey.conf")


def test_a_file_that_is_not_utf8_is_refused_by_name(tmp_path: Path) -> None:
    (tmp_path / "valkey.conf").write_text("\nrequirepass sésame\n", "cp1252")

    with pytest.raises(ConfigError, match=r"valkey\.conf is not a text file: line 2: .* UTF-8"):
        read_settings(tmp_path / "valkey.conf")


def test_path_is_quoted_so_that_it_cannot_inject_a_directive() -> None:
    text = read_settings(None).text(socket=Path('/a"\nport 1'), password="secret")

    assert 'unixsocket "/a\\"\\nport 1"\n' in text
    assert "secret" not in text


def parse_settings(folder: Path, text: str) -> ValkeySettings:
    (folder / "valkey.conf").write_text(text)
    return read_settings(folder / "valkey.conf")


@pytest.mark.parametrize(
    "typed, argument",
    [(r"a\b#", r"a\b#"), (r'"\x41\t\""', 'A\t"'), (r"'it\'s \n'", r"it's \n"), ("a\xa0", "a\xa0")],
)
def test_arguments_are_split_as_in_valkey(tmp_path: Path, typed: str, argument: str) -> None:
    (directive,) = parse_settings(tmp_path, f"requirepass {typed}").effective_directives
    reparsed = parse_settings(tmp_path, directive.text()).effective_directives[0]

    assert directive.arguments == reparsed.arguments == (argument,)


@pytest.mark.parametrize(
    "text, uses_tls, cause",
    [
        ("tls-auth-clients yes", True, "cannot check clients' certificates"),
        ("tls-port 6380", True, "'tls-auth-clients yes' by default"),
        ("port 0\ntls-port 6380\ntls-auth-clients no", False, "line 2: .* --certificate"),
        ("tls-ciphersuites TLS_AES_256_GCM_SHA384", True, "does not support"),
        ("bind 127.0.0.1\nprotected-mode no", False, "would need no password"),
        ("port 0\nunixsocket /run/valkey.sock", False, "would need no password"),
    ],
)
def test_restriction_that_cannot_be_enforced_is_refused(
    tmp_path: Path, text: str, uses_tls: bool, cause: str
) -> None:
    with pytest.raises(ConfigError, match=cause):
        check_access(
            parse_settings(tmp_path, text), Address(host="10.0.0.1", port=1), uses_tls=uses_tls
        )


def test_other_restrictions_are_obeyed_or_warned_of(tmp_path: Path) -> None:
    """The file that packages ship binds to the loopback address, and must keep working."""
    text = "bind 127.0.0.1 -::1\ntls-port 1\ntls-auth-clients optional\ntls-protocols TLSv1.3"
    settings = parse_settings(tmp_path, text)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)

    restrict_tls(context, settings)

    assert context.minimum_version == ssl.TLSVersion.TLSv1_3
    assert check_access(settings, Address(host="127.0.0.1", port=1), uses_tls=True) is None
    assert "--listen" in check_access(settings, Address(host="10.0.0.1", port=1), uses_tls=True)


@pytest.mark.parametrize("local_only", ["bind 127.0.0.1", "port 0"])
@pytest.mark.parametrize(
    "users, is_refused",
    [
        ("user default off\nuser worker on nopass", True),
        ("requirepass a\nuser worker >a ON NOPASS", True),
        ("protected-mode no\nrequirepass a\nuser default on nopass", True),
        ("requirepass a\nuser worker on nopass >a", False),
        ("requirepass a\nuser worker on nopass off", False),
        ("requirepass a\nuser worker on nopass reset on", False),
    ],
)
def test_public_listening_is_refused_if_any_user_has_no_password(
    tmp_path: Path, local_only: str, users: str, is_refused: bool
) -> None:
    """Protected mode checks only the default user. A user's last ACL rule wins."""
    settings = parse_settings(tmp_path, f"{local_only}\n{users}")
    listen = Address(host="0.0.0.0", port=1)  # noqa: S104
    expect_refusal = pytest.raises(ConfigError, match="no password as the user")

    with expect_refusal if is_refused else nullcontext():
        check_access(settings, listen, uses_tls=False)
