"""Loading and validating the cluster's TOML configuration; each error must name the invalid key."""

from dataclasses import fields
from pathlib import Path

import pytest

from multipaxos.chain.settings import Settings
from multipaxos.configuration.config import Address, ConfigError, built_in_config, load_config

SERVER_A = '[servers.A]\npeer = "127.0.0.1:7101"\nclient = "127.0.0.1:7001"\n'
SERVER_B = '[servers.B]\npeer = "127.0.0.1:7102"\nclient = "127.0.0.1:7002"\n'
CLUSTER_LINE = 'cluster = "main"\n'


def write_config(directory: Path, text: str | bytes) -> Path:
    path = directory / "cluster.toml"
    path.write_bytes(text.encode() if isinstance(text, str) else text)
    return path


def test_the_built_in_cluster_is_a_b_c_on_loopback() -> None:
    config = built_in_config()

    assert config.cluster == "main"
    assert [str(server.peer) for server in config.servers.values()] == [
        "127.0.0.1:7101",
        "127.0.0.1:7102",
        "127.0.0.1:7103",
    ]
    assert str(config.server("B").client) == "127.0.0.1:7002"
    assert config.settings == Settings()


def test_the_built_in_cluster_has_up_to_nine_servers() -> None:
    assert list(built_in_config(9).servers) == list("ABCDEFGHI")
    assert list(built_in_config(1, peer_port=9000).servers) == ["A"]
    assert built_in_config(9, peer_port=9000).server("I").peer.port == 9008


@pytest.mark.parametrize("servers", [-1, 0, 10])
def test_the_built_in_cluster_has_one_to_nine_servers(servers: int) -> None:
    with pytest.raises(ConfigError, match=f"1 to 9 servers, not {servers}"):
        built_in_config(servers)


def test_the_built_in_settings_pass_the_checks_of_a_file(tmp_path: Path) -> None:
    lines = [f"{field.name} = {str(field.default).lower()}" for field in fields(Settings)]
    path = write_config(tmp_path, "\n".join([CLUSTER_LINE, SERVER_A, "[settings]", *lines]))

    assert load_config(path).settings == Settings()


def test_a_file_with_every_option_is_loaded(tmp_path: Path) -> None:
    path = write_config(
        tmp_path,
        """
        cluster = "test-1.eu"
        [servers.north-1]
        peer = "[2001:db8::1]:7101"
        client = "north.example.com:7001"
        metrics = "[2001:db8::1]:9101"
        [servers.south_2]
        peer = "South.Example.COM:07101"
        client = "localhost:7001"
        [settings]
        lease_seconds = 5
        queue_max = 9
        sessions_max = 10
        [history]
        links_max = 0
        [limits]
        value_bytes_max = 2000000
        """,
    )

    config = load_config(path)

    assert config.cluster == "test-1.eu"
    assert config.value_bytes_max == 2_000_000
    assert list(config.servers) == ["north-1", "south_2"]
    assert config.servers["north-1"].peer == Address(host="2001:db8::1", port=7101)
    assert str(config.servers["north-1"].peer) == "[2001:db8::1]:7101"
    assert str(config.servers["south_2"].peer) == "south.example.com:7101"
    assert config.servers["north-1"].metrics == Address(host="2001:db8::1", port=9101)
    assert config.servers["south_2"].metrics is None
    assert config.settings == Settings(lease_seconds=5.0, queue_max=9, sessions_max=10)
    assert config.history_max == 0


def test_the_error_for_an_unknown_server_lists_the_known_ones() -> None:
    with pytest.raises(ConfigError, match=r"has no server 'X', only A, B, C"):
        built_in_config().membership("X")


INVALID_CONFIGS = {
    "not TOML": ("cluster = main", "is not TOML"),
    "a key twice": (CLUSTER_LINE + CLUSTER_LINE + SERVER_A, "is not TOML"),
    "more digits than Python reads": ("x = " + "9" * 5000, "is not TOML"),
    "deep nesting": ("x = " + "[" * 5000, "is not TOML"),
    "an empty file": ("", "cluster is missing"),
    "an unknown key": (CLUSTER_LINE + "servrs = 1\n" + SERVER_A, "servrs is not a known key"),
    "an unknown table": (CLUSTER_LINE + SERVER_A + "[setting]\n", "setting is not a known key"),
    "no cluster": (SERVER_A, "cluster is missing"),
    "a cluster that is a number": ("cluster = 1\n" + SERVER_A, "cluster must be"),
    "an empty cluster": ('cluster = ""\n' + SERVER_A, "cluster must be"),
    "a cluster with a space": ('cluster = "my cluster"\n' + SERVER_A, "cluster must be"),
    "a long cluster": (f'cluster = "{"c" * 33}"\n' + SERVER_A, "cluster must be"),
    "no servers": (CLUSTER_LINE, r"\[servers\] must list 1 to 9 servers, not 0"),
    "empty servers": (CLUSTER_LINE + "[servers]\n", r"\[servers\] must list 1 to 9 servers, not 0"),
    "servers that are a list": (CLUSTER_LINE + "servers = []\n", "servers must be a table"),
    "ten servers": (
        CLUSTER_LINE
        + "".join(
            f'[servers.S{i}]\npeer = "h:{7101 + i}"\nclient = "h:{7001 + i}"\n' for i in range(10)
        ),
        r"\[servers\] must list 1 to 9 servers, not 10",
    ),
    "a server that is a text": (
        CLUSTER_LINE + '[servers]\nA = "x"\n',
        r"\[servers.A\] must be a table",
    ),
    "a bad uid": (
        CLUSTER_LINE + SERVER_A.replace("servers.A", 'servers."A B"'),
        "'A B' is not a valid server name",
    ),
    "a long uid": (
        CLUSTER_LINE + SERVER_A.replace("servers.A", f"servers.{'A' * 17}"),
        "is not a valid server name",
    ),
    "an empty uid": (
        CLUSTER_LINE + SERVER_A.replace("servers.A", 'servers.""'),
        "is not a valid server name",
    ),
    "an unknown key of a server": (
        CLUSTER_LINE + SERVER_A + "port = 1\n",
        r"servers\.A\.port is not a known key",
    ),
    "no peer": (CLUSTER_LINE + '[servers.A]\nclient = "h:1"\n', r"servers\.A\.peer is missing"),
    "no client": (CLUSTER_LINE + '[servers.A]\npeer = "h:1"\n', r"servers\.A\.client is missing"),
    "a peer that is a number": (
        CLUSTER_LINE + '[servers.A]\npeer = 7101\nclient = "h:1"\n',
        r"servers\.A\.peer must be a string",
    ),
    "two servers at one peer address": (
        CLUSTER_LINE + SERVER_A + SERVER_B.replace("7102", "7101"),
        r"servers\.A\.peer and servers\.B\.peer are both 127\.0\.0\.1:7101",
    ),
    "two servers at one client address": (
        CLUSTER_LINE + SERVER_A + SERVER_B.replace("7002", "7001"),
        r"servers\.A\.client and servers\.B\.client are both",
    ),
    "two servers at one address for metrics": (
        CLUSTER_LINE + SERVER_A + 'metrics = "h:9101"\n' + SERVER_B + 'metrics = "h:9101"\n',
        r"servers\.A\.metrics and servers\.B\.metrics are both h:9101",
    ),
    "metrics where its own clients are": (
        CLUSTER_LINE + SERVER_A + 'metrics = "127.0.0.1:7001"\n',
        r"servers\.A\.client and servers\.A\.metrics are both 127\.0\.0\.1:7001",
    ),
    "metrics where another's clients are": (
        CLUSTER_LINE + SERVER_A + SERVER_B + 'metrics = "127.0.0.1:7001"\n',
        r"servers\.A\.client and servers\.B\.metrics are both 127\.0\.0\.1:7001",
    ),
    "metrics where the other servers are": (
        CLUSTER_LINE + SERVER_A + 'metrics = "127.0.0.1:7101"\n',
        r"servers\.A\.peer and servers\.A\.metrics are both 127\.0\.0\.1:7101",
    ),
    "metrics that are a number": (
        CLUSTER_LINE + SERVER_A + "metrics = 9101\n",
        r"servers\.A\.metrics must be a string",
    ),
    "a client address that is a peer's": (
        CLUSTER_LINE + SERVER_A + SERVER_B.replace("7002", "7101"),
        r"servers\.A\.peer and servers\.B\.client are both 127\.0\.0\.1:7101",
    ),
    "one address for servers and clients": (
        CLUSTER_LINE + SERVER_A.replace("7001", "7101"),
        r"servers\.A\.peer and servers\.A\.client are both",
    ),
    "one address written in two ways": (
        CLUSTER_LINE
        + SERVER_A.replace("127.0.0.1:7101", "[2001:db8::1]:7101")
        + SERVER_B.replace("127.0.0.1:7102", "[2001:0DB8:0::1]:07101"),
        r"servers\.A\.peer and servers\.B\.peer are both",
    ),
    "IPv4 and IPv6 mixed": (
        CLUSTER_LINE + SERVER_A + SERVER_B.replace("127.0.0.1:7102", "[::1]:7102"),
        r"servers\.A\.peer is an IPv4 address and servers\.B\.peer an IPv6",
    ),
    "settings that are a number": (
        CLUSTER_LINE + "settings = 1\n" + SERVER_A,
        r"\[settings\] must be a table",
    ),
    "an unknown setting": (
        CLUSTER_LINE + SERVER_A + "[settings]\nlease = 1\n",
        r"settings\.lease is not a known",
    ),
    "a setting that is a text": (
        CLUSTER_LINE + SERVER_A + '[settings]\nlease_seconds = "2"\n',
        r"settings\.lease_seconds must be a number",
    ),
    "a setting that is true": (
        CLUSTER_LINE + SERVER_A + "[settings]\nlease_seconds = true\n",
        r"settings\.lease_seconds must be a number",
    ),
    "a number that is true": (
        CLUSTER_LINE + SERVER_A + "[settings]\nqueue_max = true\n",
        r"settings\.queue_max must be a whole number",
    ),
    "a number with a fraction": (
        CLUSTER_LINE + SERVER_A + "[settings]\nqueue_max = 10.0\n",
        r"settings\.queue_max must be a whole number",
    ),
    "a zero": (
        CLUSTER_LINE + SERVER_A + "[settings]\nqueue_max = 0\n",
        r"settings\.queue_max must be a whole",
    ),
    "a queue as long as the sessions": (
        CLUSTER_LINE + SERVER_A + "[settings]\nqueue_max = 1024\n",
        r"settings\.queue_max, 1024, must be below settings\.sessions_max, 1024",
    ),
    "a history that is a number": (
        CLUSTER_LINE + "history = 1\n" + SERVER_A,
        r"\[history\] must be a table",
    ),
    "an unknown key of the history": (
        CLUSTER_LINE + SERVER_A + "[history]\nmax = 1\n",
        r"history\.max is not a known key",
    ),
    "values that are too large": (
        CLUSTER_LINE + SERVER_A + "[limits]\nvalue_bytes_max = 67108865\n",
        r"limits\.value_bytes_max must be a whole number from 1 to 67108864, not 67108865",
    ),
    "an unknown limit": (
        CLUSTER_LINE + SERVER_A + "[limits]\nvalue_bytes = 1\n",
        r"limits\.value_bytes is not a known key; the keys are value_bytes_max",
    ),
    "a negative history": (
        CLUSTER_LINE + SERVER_A + "[history]\nlinks_max = -1\n",
        r"history\.links_max must be a whole number from 0",
    ),
    "a huge history": (
        CLUSTER_LINE + SERVER_A + f"[history]\nlinks_max = {10**10}\n",
        r"history\.links_max must be a whole number",
    ),
    "a backoff that shrinks": (
        CLUSTER_LINE + SERVER_A + "[settings]\nbackoff_seconds_min = 3.0\n",
        r"settings\.backoff_seconds_min must not be above settings\.backoff_seconds_max",
    ),
    "a renewal as early as the lease": (
        CLUSTER_LINE
        + SERVER_A
        + "[settings]\nlease_seconds = 1.0\nrenewal_head_start_seconds = 1.0\n",
        r"settings\.renewal_head_start_seconds must be below settings\.lease_seconds, which is 1",
    ),
    "clocks that are half wrong": (
        CLUSTER_LINE + SERVER_A + "[settings]\nclock_rate_error = 0.5\n",
        r"settings\.clock_rate_error must be at least 0 and below 0\.5",
    ),
    "clocks better than perfect": (
        CLUSTER_LINE + SERVER_A + "[settings]\nclock_rate_error = -0.1\n",
        r"settings\.clock_rate_error must be at least 0",
    ),
}


@pytest.mark.parametrize("name", INVALID_CONFIGS)
def test_each_configuration_error_names_the_key(tmp_path: Path, name: str) -> None:
    text, message = INVALID_CONFIGS[name]
    path = write_config(tmp_path, text)

    with pytest.raises(ConfigError, match=message) as caught:
        load_config(path)

    assert str(caught.value).startswith((f"in {path}: ", f"the file {path} is not "))


@pytest.mark.parametrize("number", ["0", "-1", "0.0", "-0.5", "nan", "inf", "-inf", "3601"])
@pytest.mark.parametrize(
    "name", [field.name for field in fields(Settings) if "seconds" in field.name]
)
def test_every_duration_is_positive_and_finite(tmp_path: Path, name: str, number: str) -> None:
    path = write_config(tmp_path, f"{CLUSTER_LINE}{SERVER_A}[settings]\n{name} = {number}\n")

    with pytest.raises(ConfigError, match=f"{name} must be a number above 0 and at most 3600"):
        load_config(path)


def test_an_integer_of_a_thousand_digits_is_refused(tmp_path: Path) -> None:
    """TOML knows no limit for integers; floats do."""
    path = write_config(
        tmp_path, f"{CLUSTER_LINE}{SERVER_A}[settings]\nlease_seconds = {'9' * 1000}\n"
    )

    with pytest.raises(ConfigError, match=r"settings\.lease_seconds must be a number above 0"):
        load_config(path)


def test_the_clock_rate_error_may_be_zero(tmp_path: Path) -> None:
    path = write_config(tmp_path, f"{CLUSTER_LINE}{SERVER_A}[settings]\nclock_rate_error = 0\n")

    # The master then uses its whole lease, with no margin for clock drift.
    assert load_config(path).settings.held_lease_seconds == Settings().lease_seconds


@pytest.mark.parametrize(
    "address, expected_error",
    [
        ("", '"host:port"'),
        ("localhost", '"host:port"'),
        (":7101", '"host:port"'),
        ("localhost:", '"host:port"'),
        ("localhost:http", '"host:port"'),
        ("localhost:-1", '"host:port"'),
        ("localhost:+71", '"host:port"'),
        ("localhost:7101\n", '"host:port"'),
        ("localhost:٧", '"host:port"'),  # noqa: RUF001 - a digit, but not an ASCII one
        ("::1:7101", '"host:port"'),
        ("[::1]", '"host:port"'),
        ("http://localhost:7101", '"host:port"'),
        ("localhost:0", "a port from 1 to 65535"),
        ("localhost:65536", "a port from 1 to 65535"),
        ("localhost:" + "9" * 5000, "a port from 1 to 65535"),
        ("local host:7101", "neither a host name nor an address"),
        ("-x:7101", "neither a host name nor an address"),
        ("a..b:7101", "neither a host name nor an address"),
        ("hôte:7101", "neither a host name nor an address"),
        ("127.0.0.256:7101", "neither a host name nor an address"),
        ("127.1:7101", "neither a host name nor an address"),
        ("[localhost]:7101", "neither a host name nor an address"),
        (f"{'x' * 64}:7101", "neither a host name nor an address"),
        (f"{'x.' * 127}yz:7101", "neither a host name nor an address"),
        ("0.0.0.0:7101", "means all of them"),
        ("[::]:7101", "means all of them"),
        ("224.0.0.1:7101", "means all of them"),
        ("[fe80::1]:7101", "link-local"),
        ("[fe80::1%eth0]:7101", "link-local"),
        ("[::ffff:10.0.0.1]:7101", "IPv4-mapped"),
    ],
)
@pytest.mark.parametrize("key", ["peer", "client", "metrics"])
def test_an_invalid_address_gets_a_clear_error(
    tmp_path: Path, key: str, address: str, expected_error: str
) -> None:
    addresses = {"peer": "h:1", "client": "h:2", key: address.replace("\n", "\\n")}
    lines = [f'{name} = "{value}"\n' for name, value in addresses.items()]
    path = write_config(tmp_path, f"{CLUSTER_LINE}[servers.A]\n{''.join(lines)}")

    with pytest.raises(ConfigError, match=rf"servers\.A\.{key} ") as caught:
        load_config(path)

    assert expected_error in str(caught.value)


def test_a_missing_file_gets_a_clear_error(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match=r"cannot read .*none\.toml: No such file"):
        load_config(tmp_path / "none.toml")


def test_a_directory_gets_a_clear_error(tmp_path: Path) -> None:
    """A common slip: --config with the directory of the file."""
    with pytest.raises(ConfigError, match=r"cannot read .*: Is a directory"):
        load_config(str(tmp_path))


def test_a_file_that_is_not_utf8_gets_a_clear_error(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="is not UTF-8"):
        load_config(write_config(tmp_path, b"cluster = '\xff'"))


# -- the password ----------------------------------------------------------------------------------


def write_password(directory: Path, content: bytes, *, mode: int = 0o600) -> Path:
    (directory / "password").write_bytes(content)
    (directory / "password").chmod(mode)
    return write_config(directory, f'{CLUSTER_LINE}client_password_file = "password"\n{SERVER_A}')


@pytest.mark.parametrize(
    "content",
    [
        *(b"sesame" + end for end in (b"", b"\n", b"\r\n", b"\n\n", b" \r\n\r\n", b"\t\n \n")),
        b"\n sesame",
        *("sesame\r\n".encode(encoding) for encoding in ("utf-8-sig", "utf-16")),
    ],
)
@pytest.mark.parametrize("mode", [0o400, 0o600, 0o640])
def test_the_password_is_read_from_its_own_file(tmp_path: Path, content: bytes, mode: int) -> None:
    config = load_config(write_password(tmp_path, content, mode=mode))

    assert config.client_password == "sesame"
    assert "sesame" not in repr(config)
    assert built_in_config().client_password is None


@pytest.mark.parametrize("content", ["ouvre-toi, sésame", "x" * 512, "a\rb"])
def test_a_password_may_contain_any_character_but_a_newline(tmp_path: Path, content: str) -> None:
    config = load_config(write_password(tmp_path, content.encode()))

    assert config.client_password == content


@pytest.mark.parametrize(
    "content, expected_error",
    [
        (b"", "password is empty"),
        (b"\n", "password is empty"),
        (b"secret\nsecret\n", "must hold one line of at most 512 bytes"),
        (b"secret" + b"\n" * 5000 + b"more", "must hold one line"),
        (b"secret" * 100, "must hold one line"),
        (b"secret\xff", "password is not UTF-8"),
    ],
)
def test_an_invalid_password_file_gets_a_clear_error(
    tmp_path: Path, content: bytes, expected_error: str
) -> None:
    path = write_password(tmp_path, content)

    with pytest.raises(ConfigError, match=expected_error) as caught:
        load_config(path)

    assert str(caught.value).startswith(f"in {path}: client_password_file: ")
    assert "secret" not in str(caught.value)


@pytest.mark.parametrize("mode", [0o604, 0o602, 0o644, 0o777])
def test_a_password_that_everybody_can_read_is_refused(tmp_path: Path, mode: int) -> None:
    path = write_password(tmp_path, b"sesame", mode=mode)

    with pytest.raises(ConfigError, match=r"every user of this machine can access .*chmod o= "):
        load_config(path)


@pytest.mark.parametrize("name", ['"nowhere"', '"."', '""', "7", '"a\\u0000b"'])
def test_the_password_file_must_exist(tmp_path: Path, name: str) -> None:
    """A missing file is an error, not a cluster without a password."""
    path = write_config(tmp_path, f"{CLUSTER_LINE}client_password_file = {name}\n{SERVER_A}")

    with pytest.raises(ConfigError, match="client_password_file"):
        load_config(path)


def test_a_head_start_may_reach_into_the_clock_error(tmp_path: Path) -> None:
    path = write_config(tmp_path, f"{CLUSTER_LINE}{SERVER_A}[settings]\nlease_seconds = 0.52\n")

    settings = load_config(path).settings

    assert settings.held_lease_seconds < settings.renewal_head_start_seconds
