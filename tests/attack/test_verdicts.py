"""
Checks each claim in a failure report against the history, with an independent checker.

Error codes are Maelstrom's: 0 is a timeout, 11 is unavailable, and 22 is a failed compare-and-set.
"""

import math
import re
from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from random import Random

import pytest
from tests.attack.mistakes import MISTAKES
from tests.attack.support import run_attack, write_server, write_solution

from multipaxos.instruments.attack.anomaly import KeyValueCall, find_anomaly
from multipaxos.instruments.attack.protocol import Body, canonical_json
from multipaxos.instruments.attack.run import AttackRun
from multipaxos.instruments.attack.run_diagram import build_scene
from multipaxos.instruments.attack.steps import Action
from multipaxos.instruments.diagram.text import draw_text

CALL_PATTERN = (
    r"(c\d+)'s (?:read|write|cas) of .*?(?:returned \S+?|succeeded|failed with error \d+)"
)


def random_history(random: Random) -> list[KeyValueCall]:
    """Return a write and some overlapping calls on its key, by a client each, with any replies."""
    count = random.randint(2, 6)
    times = random.sample(range(2 * count), 2 * count)
    times.sort(key=lambda time: time + random.uniform(0, 5))
    first = {"type": "write", "key": 0, "value": 0, "msg_id": 1}
    calls = [KeyValueCall("c9", first, -2, {"type": "write_ok"}, -1)]
    for number in range(count):
        old = random.choice((0, 0, 0, 1, 2))
        new = random.randrange(3)
        request: Body = random.choice(
            [
                {"type": "read"},
                {"type": "write", "value": new},
                {"type": "cas", "from": old, "to": new},
            ]
        )
        success = {"type": f"{request['type']}_ok", "value": old}
        errors = [{"type": "error", "code": code} for code in (0, 11, 22)]
        reply = random.choice([success] * 6 + errors + [None])
        start, end = sorted(times[2 * number : 2 * number + 2])
        request |= {"key": 0, "msg_id": 1}
        calls.append(KeyValueCall(f"c{number}", request, start, reply, end if reply else math.inf))
    return calls


def error_code(call: KeyValueCall) -> int | None:
    """Return the error code of *call*: None if it succeeded, and 0 if its outcome is unknown."""
    return 0 if call.reply is None else call.reply.get("code")


def is_linearizable(calls: Sequence[KeyValueCall], stored: object = None) -> bool:
    """Try every order of *calls* on a register whose initial value is *stored*."""
    completed = [
        c
        for c in calls
        if error_code(c) is None or (error_code(c), c.request["type"]) == (22, "cas")
    ]
    if not completed:
        return True
    indeterminate = [call for call in calls if error_code(call) == 0]
    for call in completed + indeterminate:
        request = call.request
        code = error_code(call)
        after = stored
        if request["type"] == "read":
            fits = code == 0 or (call.reply or {})["value"] == stored
        else:
            works = request.get("from", stored) == stored
            fits = code == 0 or works == (code is None)
            after = request.get("to", request.get("value")) if works else stored
        is_next = all(other.returned_at > call.called_at for other in completed)
        if fits and is_next and is_linearizable([c for c in calls if c is not call], after):
            return True
    return False


def without_replies(
    calls: Sequence[KeyValueCall], since: float, keep: KeyValueCall | None = None
) -> list[KeyValueCall]:
    """Return *calls* without the replies from the time *since* on."""
    return [c if c.returned_at < since or c is keep else replace(c, reply=None) for c in calls]


def described_call(description: str, calls: Sequence[KeyValueCall]) -> KeyValueCall:
    """Return the call that *description* refers to, and assert that the description is right."""
    (call,) = (call for call in calls if description.startswith(f"{call.client}'s "))
    request, reply = call.request, call.reply or {}
    expected = {
        "read": f"read of key 0 returned {reply.get('value')}",
        "write": f"write of {request.get('value')} to key 0 succeeded",
        "cas": f"cas of key 0 from {request.get('from')} to {request.get('to')} succeeded",
    }[request["type"]]
    if error_code(call):
        expected = expected.replace("succeeded", f"failed with error {reply.get('code')}")
    assert description == f"{call.client}'s {expected}"
    return call


def check_reason(reason: str, culprit: KeyValueCall, calls: list[KeyValueCall]) -> None:
    """Assert that the *reason* is true of *calls*, as they stood when *culprit* returned."""
    others = [call for call in calls if call is not culprit]
    needed = culprit.request.get("from", (culprit.reply or {}).get("value"))
    writers = [c for c in others if c.request.get("to", c.request.get("value")) == needed]
    if reason == "clients had already seen its effect":
        assert error_code(culprit)
        assert not is_linearizable(others)
    elif reason == f"no client had written {needed} to that key":
        assert not writers
    elif match := re.fullmatch(f"({CALL_PATTERN}), which promises that it has no effect", reason):
        assert described_call(match[1], others) in writers
        assert all(map(error_code, writers))
    elif match := re.fullmatch(f"that leaves no place for this: ({CALL_PATTERN})", reason):
        conflicting = described_call(match[1], others)
        assert is_linearizable(without_replies(calls, conflicting.returned_at, keep=culprit))
        assert not is_linearizable(
            without_replies(calls, conflicting.returned_at + 1, keep=culprit)
        )
    else:
        pattern = "during that call a single copy could only have held (.*?)"
        match = re.fullmatch(f"{pattern}(?:: before it began, ({CALL_PATTERN}))?", reason)
        assert match, reason
        read = replace(culprit, request={"type": "read"})
        readable = {
            str(value).replace("None", "nothing")
            for value in (None, 0, 1, 2)
            if is_linearizable([*others, replace(read, reply={"value": value})])
        }
        assert sorted(match[1].split(" or ")) == sorted(readable)
        assert match[2] is None or described_call(match[2], others).returned_at < culprit.called_at


def test_every_claim_about_an_anomaly_is_true() -> None:
    random = Random(1)
    reasons = Counter[str]()
    for _ in range(1000):
        calls = random_history(random)
        anomaly = find_anomaly(calls)
        assert (anomaly is None) == is_linearizable(calls)
        if anomaly is not None:
            claim, _, reason = anomaly[1].removesuffix(".").partition(", but ")
            culprit = described_call(claim, calls)
            begun = [call for call in calls if call.called_at < culprit.returned_at]
            assert is_linearizable(without_replies(begun, culprit.returned_at))
            prefix = without_replies(begun, culprit.returned_at + 1)
            assert not is_linearizable(prefix)
            check_reason(reason, culprit, prefix)
            # Count the kinds of reason by their first four letters.
            reasons[re.sub(r"c\d+'s.*", "call", reason)[:4]] += 1

    assert {*reasons} == {"clie", "no c", "call", "that", "duri"}


def messages_of_kind(run: AttackRun, kind: str) -> list[tuple[str, object, str]]:
    """Return the node, slot and value of each message of *kind* in *run*."""
    return [
        (event.node, event.message.body.get("slot"), canonical_json(event.message.body["value"]))
        for event in run.events
        if event.message is not None and event.message.kind == kind
    ]


@pytest.mark.parametrize("name", ["promise not recorded", "no retransmission"])
def test_a_verdict_on_consensus_is_true_of_the_shrunk_run(tmp_path: Path, name: str) -> None:
    mistake = MISTAKES[name]
    command = write_solution(tmp_path, mistake.solution, mistake)

    run = run_attack(command, mistake.milestone, only_run=mistake.failing_run).last_run

    reports = messages_of_kind(run, "decided")
    verdict = str(run.violation)
    agreement = r"Agreement: (n\d) decided (\S+) in slot 1, but (\w+) had decided (\S+) there\."
    if match := re.fullmatch(agreement, verdict):
        node, value, first, other = match.groups()
        assert reports[-1] == (node, 1, value)
        assert reports[0] == (node if first == "it" else first, 1, other)
        assert value != other
    else:
        match = re.fullmatch(
            r"Progress: (n\d) was asked to propose (\S+)\. After 5 s without faults, it has "
            r"reported no decision\.",
            verdict,
        )
        assert match, verdict
        assert (match[1], None, match[2]) in messages_of_kind(run, "propose")
        assert match[1] not in {node for node, *_ in reports}
        assert not any(step.action is Action.CRASH for step in run.steps)


def test_a_proposal_that_is_never_decided_is_not_said_to_be_slow(tmp_path: Path) -> None:
    """The edits make the leader stop proposing while its latency is being measured."""
    edits = {"        entry = {": "        if self.now > self.began + 5: return\n        entry = {"}
    edits["super().on_start(disk)"] = "super().on_start(disk); self.began = self.now + 0.03"
    mistake = MISTAKES["leader leaves gaps"]._replace(edits=edits)
    command = write_solution(tmp_path, "leader.py", mistake)

    run = run_attack(command, milestone=6, only_run=1, shrinks=False).last_run

    assert str(run.violation).startswith("Progress: ")


@pytest.mark.parametrize("width", [60, 100, 160])
def test_long_labels_do_not_overwrite_the_diagram_s_lifelines(tmp_path: Path, width: int) -> None:
    methods = """
    def on_propose(self, client, body):
        self.broadcast({"type": "take", "value": body["value"], "log": [{"slot": "x" * 50}] * 9})
    def on_take(self, sender, body):
        self.show(log=body["log"])
        self.decided(1, body["value"])
    """
    run = run_attack(write_server(tmp_path, methods), milestone=4).last_run

    header, *rows, _ = draw_text(build_scene(run), width=width, wraps=True).plain.splitlines()

    columns = [name.start() for name in re.finditer(r"\S+", header)]
    for row in rows:
        is_arrow = "--" in row
        crossed = [column for column in columns if row[column] != "|"]
        ends = [index for index, character in enumerate(row) if character == "|"]
        assert all(is_arrow and ends[0] < column < ends[-1] for column in crossed), row
