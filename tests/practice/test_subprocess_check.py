"""Tests of the sandboxed subprocess in which a student's untrusted solution is checked."""

import pytest

from multipaxos.instruments.practice.assessment import Outcome
from multipaxos.instruments.practice.subprocess_check import check_in_subprocess

SIGNATURE = "def is_quorum(votes, servers):\n"


@pytest.mark.parametrize(
    "body, message",
    [
        (
            "    while True: pass",
            "In line 2 of quorum.py, is_quorum does not terminate.",
        ),
        ("    while True:\n        print('hello' * 1000)", "is_quorum prints too much"),
        ("    return [0] * 10**12", "In line 2 of quorum.py, is_quorum takes too much memory."),
        ("    import os\n    os._exit(0)", "It ended the process in which it was checked."),
        ("    open('/etc/hostname')", "a solution may not read files"),
    ],
)
def test_a_forbidden_operation_gives_a_clear_error(body: str, message: str) -> None:
    assessment, _ = check_in_subprocess("quorum", f"{SIGNATURE}{body}\n")

    assert assessment.outcome is Outcome.FAILED
    assert message in assessment.said


def test_a_solution_cannot_write_connect_or_sleep() -> None:
    """Each attempt raises PermissionError, even after an earlier one was caught."""
    attempts = ("open('note.txt', 'w')", "socket.socket()", "time.sleep(1000)")
    try_blocks = (
        f"try: {attempt}\nexcept PermissionError as error: print(error)\n" for attempt in attempts
    )

    _, printed = check_in_subprocess("quorum", f"import socket, time\n{''.join(try_blocks)}")

    actions = ("write files", "use the network", "sleep")
    assert printed.splitlines() == [f"a solution may not {action}" for action in actions]


def test_a_solution_sees_no_environment_and_its_output_is_captured(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("SECRET", "open sesame")

    assessment, printed = check_in_subprocess(
        "quorum", f"import os\nprint(os.environ.get('SECRET'))\n{SIGNATURE}    return True\n"
    )

    assert assessment.outcome is Outcome.WRONG
    assert printed == "None\n"
