"""
Tests of tools/fuzz, which fuzzes the servers' Redis port.

They need neither Atheris nor Redis.
"""

from collections import Counter
from collections.abc import Iterator
from contextlib import closing
from itertools import count
from random import Random
from typing import Any

import pytest
from tools.fuzz.command_generator import USER
from tools.fuzz.servers import UNANSWERED, Servers
from tools.fuzz.session_runner import run_session
from tools.fuzz.sessions import ROUTES, SEND_MODES, USERS, Mutator, Session, Step, shrink

from multipaxos.machines.keyed_machine import COMMANDS

SESSION_COUNT = 100
PORT_PACKAGE = "multipaxos.front_end.port"
_numbers = count()


@pytest.fixture
def servers() -> Iterator[Servers]:
    with closing(Servers()) as servers:
        yield servers


def finding_kind(session: Session, servers: Servers) -> str:
    """Return the kind of failure that *session* reveals, or an empty string."""
    redis_to_compare_with = None
    finding = run_session(session, servers, redis_to_compare_with, Counter())
    return "" if finding is None else finding.kind


def make_session(lines: str, user: str = "default") -> Session:
    """Return a session that sends the commands between the semicolons, one by one."""
    steps = (Step("alone", tuple(line.encode().split())) for line in lines.split(";"))
    return Session("follower", user, tuple(steps))


def test_a_seeded_run_finds_nothing(servers: Servers) -> None:
    mutator = Mutator(Random(0))
    session = Session.parse(b"")
    unused = {*SEND_MODES, *ROUTES, *USERS}

    for number in range(10 * SESSION_COUNT):
        session = mutator.mutate(session)
        used = {*session[:2], *(step.mode for step in session.steps)}
        if number < SESSION_COUNT or used & unused:
            assert Session.parse(session.text()) == session
            assert run_session(session, servers, None, Counter()) is None, session.text().decode()
            unused -= used

    assert not unused


def bug(*_: object, **__: object) -> Any:
    raise LookupError


def never_reply(submitter: Any, _: object) -> None:
    """Keep the connection busy."""
    submitter.pending = "never answered"


def store_diverging_value(keyspace: Any, key: str) -> None:
    """Store a different value at each server."""
    keyspace.put(key, str(next(_numbers)))


@pytest.mark.parametrize(
    "target, replacement, kind",
    [
        ((COMMANDS["INCR"], "function"), bug, "LookupError in bug"),
        (("multipaxos.chain.ledger.digest_after",), bug, "LookupError in bug"),
        ((COMMANDS["INCR"], "function"), store_diverging_value, "the servers' states differ"),
        (
            ("multipaxos.front_end.commands.resp.integer",),
            lambda *_: b"1\r\n",
            "MalformedReplyError in _reply_at",
        ),
        (
            ("multipaxos.front_end.commands.resp.integer",),
            lambda *_: b"*1\r\n",
            "a reply is incomplete",
        ),
        ((f"{PORT_PACKAGE}.dispatch.watch_keys",), lambda *_: None, UNANSWERED),
        ((f"{PORT_PACKAGE}.dispatch.watch_keys",), never_reply, UNANSWERED),
    ],
    ids=["contained", "fatal", "divergence", "malformed", "incomplete", "dropped", "hanging"],
)
def test_an_injected_bug_is_found(
    target: tuple[Any, ...],
    replacement: Any,
    kind: str,
    servers: Servers,
    monkeypatch: pytest.MonkeyPatch,
    internal_errors: list[Exception],
) -> None:
    """After a finding, the fuzzer must replace its servers, so that the next session passes."""
    session = make_session("INCR a;WATCH a")
    assert not finding_kind(session, servers)

    with monkeypatch.context() as patch:
        patch.setattr(*target, replacement)
        assert finding_kind(session, servers).startswith(kind)

    assert not finding_kind(session, servers)
    internal_errors.clear()


@pytest.mark.parametrize("line, verb", [("GET private", "read"), ("SET b 1", "changed")])
def test_an_acl_violation_is_found(
    line: str, verb: str, servers: Servers, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Disable the permission check.
    monkeypatch.setattr("multipaxos.front_end.rights.Rights.refusal", lambda *_: None)

    kind = finding_kind(make_session(line, USER), servers)

    assert kind == f"a user has {verb} a key without the right"


def test_a_leaked_subscription_is_found(servers: Servers, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(
        "multipaxos.runtime.serving.cluster_subscribers.ClusterSubscribers.names", lambda *_: ["a"]
    )

    assert finding_kind(make_session("SUBSCRIBE a"), servers).startswith(
        "a subscription has outlived"
    )


def test_a_finding_is_shrunk_to_the_steps_that_it_needs() -> None:
    needed = make_session("SELECT 1;WATCH a").steps
    piped = tuple(step._replace(mode="pipeline") for step in needed)
    session = Mutator(Random(0)).new()
    session = session._replace(steps=(piped[0], *session.steps, piped[1]))

    smallest = shrink(
        session,
        lambda candidate: all(a.command in [b.command for b in candidate.steps] for a in needed),
    )

    assert smallest == Session("master", "default", needed)
