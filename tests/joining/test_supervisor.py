"""How closely the processes of one replica watch its server."""

from pathlib import Path

import pytest

from multipaxos.joining.application.supervisor import Supervisor
from multipaxos.joining.directory import ByteLocks
from multipaxos.joining.settings import read_settings


@pytest.mark.parametrize(
    "me, has_server, is_first, seconds",
    [
        ("app-0", True, True, 0.25),
        ("app-0", True, False, 1.0),
        ("app-0", False, False, 0.25),
        ("client", False, True, 0.25),
        ("client", False, False, 1.0),
    ],
)
def test_only_one_process_polls_often_unless_the_server_is_missing(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    me: str,
    has_server: bool,
    is_first: bool,
    seconds: float,
) -> None:
    monkeypatch.setattr(ByteLocks, "has_server", lambda _: has_server)
    monkeypatch.setattr(ByteLocks, "try_lock", lambda *_, **__: is_first)
    monkeypatch.setattr("multipaxos.joining.application.supervisor.launch_server", lambda *_: 0)
    monkeypatch.setattr(Supervisor, "_is_used", lambda _: True)
    supervisor = Supervisor(read_settings("app-0", me=me, secret="s" * 32, directory=tmp_path))
    pauses = []

    def sleep_and_stop(seconds: float) -> None:
        pauses.append(seconds)
        supervisor._thread_token = "another thread"  # noqa: SLF001

    supervisor._supervise(None, sleep_and_stop)  # noqa: SLF001

    assert pauses == [seconds]
