"""
Tests how ``multipaxos attack`` explains linearizability violations.

Maelstrom's error codes are 0 (timeout), 10 (not supported), 11 (unavailable), 12 (malformed), 13
(crash), 20 (no such key) and 22 (precondition failed).
"""

import math

import pytest

from multipaxos.instruments.attack.anomaly import KeyValueCall, find_anomaly
from multipaxos.instruments.attack.protocol import Body, Message
from multipaxos.instruments.attack.services import Services


def call(
    client: str, operation: str, reply: int | Body | None, start: int, end: float
) -> KeyValueCall:
    """Return a call such as ``cas 1 2`` on key 0. A *reply* that is a number is an error's code."""
    kind, *values = operation.split()
    names = ("from", "to") if kind == "cas" else ("value",)
    fields = dict(zip(names, map(int, values), strict=False))
    body = {"type": "error", "code": reply} if isinstance(reply, int) else reply
    request = {"type": kind, "key": 0, "msg_id": start, **fields}
    reply_body = None if body is None else {"type": f"{kind}_ok"} | body
    return KeyValueCall(client, request, start, reply_body, end)


INITIAL_WRITE = call("c1", "write 0", {}, 1, 2)


@pytest.mark.parametrize(
    "calls, explanation",
    [
        (
            [
                INITIAL_WRITE,
                call("c1", "write 1", {}, 3, 4),
                call("c2", "read", {"value": 0}, 5, 6),
            ],
            (
                "c2's read of key 0 returned 0, but during that call a single copy could only have "
                "held 1: before it began, c1's write of 1 to key 0 succeeded."
            ),
        ),
        (
            [INITIAL_WRITE, call("c2", "read", 20, 3, 4)],
            (
                "c2's read of key 0 returned nothing, but during that call a single copy could "
                "only have held 0: before it began, c1's write of 0 to key 0 succeeded."
            ),
        ),
        (
            [call("c2", "read", {"value": "0"}, 3, 4), INITIAL_WRITE],
            'c2\'s read of key 0 returned "0", but no client had written "0" to that key.',
        ),
        (
            [INITIAL_WRITE, call("c1", "cas 0 1", {}, 3, 5), call("c2", "cas 0 2", {}, 4, 6)],
            (
                "c2's cas of key 0 from 0 to 2 succeeded, but that leaves no place for this: "
                "c1's cas of key 0 from 0 to 1 succeeded."
            ),
        ),
        (
            [
                INITIAL_WRITE,
                call("c1", "cas 0 1", 22, 3, 6),
                call("c2", "read", {"value": 1}, 4, 5),
            ],
            (
                "c1's cas of key 0 from 0 to 1 failed with error 22, but clients had already "
                "seen its effect."
            ),
        ),
        (
            [call("c1", "write 1", 11, 1, 2), call("c2", "read", {"value": 1}, 3, 4)],
            (
                "c2's read of key 0 returned 1, but c1's write of 1 to key 0 failed with error 11, "
                "which promises that it has no effect."
            ),
        ),
    ],
)
def test_an_anomaly_is_explained(calls: list[KeyValueCall], explanation: str) -> None:
    anomaly = find_anomaly(calls)

    assert anomaly is not None
    assert anomaly[1] == explanation


@pytest.mark.parametrize("reply, end", [(None, math.inf), (0, 2), (13, 2), (1000, 2)])
def test_a_write_of_unknown_outcome_may_take_effect_later(reply: int | None, end: float) -> None:
    """A timeout, a crash and a custom error code are all indefinite."""
    reads = [call("c2", "read", 20, 3, 4), call("c2", "read", {"value": 1}, 5, 6)]

    assert find_anomaly([call("c1", "write 1", reply, 1, end), *reads]) is None


@pytest.mark.parametrize("code", [{}, {"code": None}, {"code": "11"}, {"code": True}])
def test_an_error_without_a_known_code_is_a_timeout(code: Body) -> None:
    """Maelstrom's library for Go leaves out the code 0."""
    write = call("c1", "write 1", None, 1, 2).with_reply({"type": "error", **code}, returned_at=2)

    assert find_anomaly([write, call("c2", "read", {"value": 1}, 5, 6)]) is None


def test_the_services_answer_as_maelstrom_specifies() -> None:
    services = Services()
    cas = {"type": "cas", "key": "k", "from": 1, "to": 2}
    requests: list[tuple[str, Body]] = [
        ("lin-kv", cas),
        ("lin-kv", cas | {"create_if_not_exists": True}),
        ("lin-kv", cas),
        ("seq-kv", {"type": "read", "key": "k"}),
        ("lin-kv", {"type": "write", "key": "k"}),
        ("lin-kv", {"type": "ts"}),
        ("lin-tso", {"type": "ts"}),
    ]

    replies = [services.call(Message("n1", name, body)) for name, body in requests]

    assert [r.get("code", r["type"]) for r in replies] == [20, "cas_ok", 22, 20, 12, 10, "ts_ok"]
