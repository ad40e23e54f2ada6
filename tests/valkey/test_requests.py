"""Which requests pass to Valkey as they are, and which are refused."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from tests.servers.clients import request

from multipaxos.valkey.requests import LOOKAHEAD_BYTES, RequestFilter
from multipaxos.valkey.results import SCRIPTS

REPLICAOF = request("replicaof", "no", "one")
REFUSED = request("REPLICAOF is refused: multipaxos does the replication", "no", "one")
WORDS = st.lists(st.sampled_from([b"", b"\r\n", b"*1", REPLICAOF]) | st.binary(), max_size=4)


@given(WORDS, st.lists(st.integers(0, 200), max_size=6))
def test_only_the_refused_name_changes(words: list[bytes], cuts: list[int]) -> None:
    """However the bytes arrive, and whatever the arguments look like."""
    allowed = request("SET", *words) + b"PING\r\n*0\r\n" + request("CLIENT", "SETNAME", *words)
    sent, requests, places = allowed + REPLICAOF + allowed, RequestFilter(), sorted(cuts)

    chunks = [sent[begin:end] for begin, end in zip([0, *places], [*places, None], strict=True)]

    assert b"".join(map(requests.filter, chunks)) == allowed + REFUSED + allowed


@pytest.mark.parametrize(
    "sent, reason",
    [
        (b"shutdown nosave\r\n", b"stop multipaxos valkey"),
        (b' "\\x53LAVEOF" no one\n', b"does the replication"),
        (request("config", "set", "maxmemory", 1, "PORT", 1), b"port is fixed"),
        (request("config", "set", "a", "b" * LOOKAHEAD_BYTES, "port", 1), b"too long"),
        (request("config", "set", "client-output-buffer-limit", "slave 1 1 1"), b"replicas"),
        (request("client", "kill", "type", "REPLICA"), b"needs that connection"),
        (request("acl", "deluser", "ann", "multipaxos-keeper"), b"needs that user"),
        (request("client", "kill", "maxage", 1), b"name an ID"),
        (request("client", "kill", "/a/valkey.sock:0"), b"name an ID"),
        (request("client", "pause", 60_000), b"pause with WRITE"),
        (request("config", "set", "tls-auth-clients", "yes"), b"--certificate"),
        (request("migrate", "host", 1, "key", 0, 1), b"before that is safe"),
    ],
)
def test_refusal_has_its_reason(sent: bytes, reason: bytes) -> None:
    """Also for an inline command, and for a setting among others."""
    assert reason in RequestFilter().filter(sent)


def test_eviction_cannot_be_chosen_while_full() -> None:
    """The keeper has borrowed maxmemory then."""
    sent = request("CONFIG", "SET", "maxmemory-policy", "allkeys-lru")

    assert RequestFilter().filter(sent) == sent
    assert b"while the cluster is full" in RequestFilter().filter(sent, is_full=True)


def test_fixed_setting_may_be_set_to_its_value() -> None:
    """Tools that switch persistence off do that."""
    sent = request("CONFIG", "SET", "save", "", "appendonly", "NO")

    assert RequestFilter().filter(sent) == sent


@pytest.mark.parametrize("begin", [("SET", "key"), ("SCRIPT", "LOAD"), ()])
def test_long_request_is_not_held(begin: tuple[str, ...]) -> None:
    """Its first bytes pass before its last have arrived."""
    first = request(*begin, "x" * 10 * LOOKAHEAD_BYTES)[:1000]

    assert RequestFilter().filter(first) == first


@pytest.mark.parametrize("sent", [b"*x\r\n", b"*2\r\n$3\r\nGET\r\n:1\r\n", b"a" * 2**17])
def test_malformed_request_is_left_to_valkey(sent: bytes) -> None:
    """Valkey names the error. Nothing passes unchecked after it."""
    requests = RequestFilter()

    assert requests.filter(sent) == sent
    assert requests.filter(REPLICAOF) == b""


def test_nothing_follows_a_malformed_line() -> None:
    """A Valkey that took the line would otherwise get unchecked commands."""
    assert RequestFilter().filter(b"*1\rx\n" + REPLICAOF) == b"*1\rx\n"


def test_greetings_end_with_the_first_other_command() -> None:
    """Only their replies may skip the gate."""
    requests = RequestFilter()

    requests.filter(request("HELLO", 3) + request("script", "kill"))
    assert requests.has_only_greeted
    requests.filter(request("GET", "a") + request("HELLO", 3))
    assert not requests.has_only_greeted


# ------------------------------------------------------------------- writes that need their results

EVERYTHING = dict.fromkeys(SCRIPTS, True)


def filtered(sent: bytes, **rights: dict[bytes, bool]) -> bytes:
    """Return what Valkey gets of the bytes *sent*, one by one, if its users have these *rights*."""
    requests, passed = RequestFilter(), b""
    for byte in sent:
        passed += requests.filter(bytes([byte]))
        if name := requests.waiting:
            requests.login.receive(b"+OK\r\n")
            user = requests.login.user
            requests.rights[user, name] = rights[user.decode()].get(name)
            passed += requests.filter(b"")
    return passed


@pytest.mark.parametrize(
    "line, needs_script",
    [
        ("sort s by w* alpha store d", True),
        ("SORT s STORE d GET h*->f", True),
        ("SORT s BY w* ALPHA", False),
        ("SORT s BY w* STORE alpha", False),
        ("SORT s BY nosort ALPHA STORE d", False),
        ("SORT store BY w* ALPHA GET store", False),
        ("COPY a b", True),
        ("HDEL h a b", True),
        ("HDEL h a", False),
        ("hpersist h FIELDS 2 a b", True),
        ("HEXPIRE h 9 FIELDS 2 a b", True),
        ("HEXPIRE h 9 FIELDS 1 a", False),
    ],
)
def test_only_a_write_that_a_replay_may_change_runs_in_a_script(
    line: str, needs_script: bool
) -> None:
    """Its arguments stay as they are, also in an inline command."""
    name, *words = line.split()
    script = SCRIPTS[name.upper().encode()]
    sent = request(name, *words) + f" {line}\r\n".encode()
    keys, escaped = 2 if name == "COPY" else 1, script.replace(b"\n", rb"\n")
    inline = b'EVAL "%b" %d %b\r\n' % (escaped, keys, " ".join(words).encode())

    passed = filtered(sent, default=EVERYTHING)

    assert passed == (request("EVAL", script, keys, *words) + inline if needs_script else sent)


@pytest.mark.parametrize("login", ["AUTH ann pw", "HELLO 3 auth ann pw SETNAME x"])
def test_user_without_scripts_loses_only_the_sort_with_ties(login: str) -> None:
    """The error names the ways out. Another user on the same connection is not affected."""
    rights = {"default": EVERYTHING, "ann": dict.fromkeys(SCRIPTS, False)}
    begun, ties = request(*login.split()), b"SORT s BY w* ALPHA STORE d\r\n"
    others = begun + request("HDEL", "h", "a", "b") + request("SORT", "s", "BY", "*", "STORE", "d")

    assert filtered(others, **rights) == others
    assert b"Sort by numbers, or allow this user EVAL" in filtered(begun + ties, **rights)
    assert b"EVAL" in filtered(begun + request("RESET") + ties, **rights)


def test_only_a_command_that_needs_a_script_waits_for_its_user_s_right():
    """The commands behind it keep their order."""
    requests, harmless = RequestFilter(), b"AUTH ann pw\r\nHDEL h a\r\nSORT s BY w* STORE d\r\n"
    rest = request("HDEL", "h", "a", "b") + request("GET", "k")

    assert requests.filter(harmless + rest) == harmless
    requests.rights = {(b"ann", b"HDEL"): True, (b"default", b"HDEL"): False}
    assert requests.filter(b"") == b""
    requests.login.receive(b"-WRONGPASS invalid username-password pair\r\n")
    assert requests.filter(b"") == rest
