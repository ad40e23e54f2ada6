"""A student who uses a starter is told of a mistake in the words of the course."""

from pathlib import Path

import pytest
from click.testing import CliRunner
from tests.attack.support import PYTHON, server_source, untaught_words, write_server

from multipaxos.cli import main


def on_propose(statement: str) -> str:
    return server_source(f"    def on_propose(self, client, body): {statement}")


def on_write(statement: str) -> str:
    methods = f"    def on_write(self, client, body): {statement}\n    on_read = on_cas = on_write"
    return server_source(methods)


def attack(*arguments: str) -> str:
    """Return what ``multipaxos attack`` prints, without the lines that repeat the command."""
    output = CliRunner().invoke(main, ["attack", *arguments], catch_exceptions=False).output
    return " ".join(output.partition("\n")[2].partition("play it again")[0].split())


@pytest.fixture(autouse=True)
def _in_starter_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    write_server(tmp_path, "    pass")


MISTAKES = {
    "syntax error": (1, "def f(:", "before it could start."),
    "no call of run": (1, "import node", "end your file by calling run(Server)"),
    "print outside the class": (1, f"print('Hi')\n{on_propose('pass')}", "print only inside"),
    "exception": (1, on_propose("1 / 0"), 'before it could finish handling "propose"'),
    "missing method": (1, on_propose('self.broadcast({"type": "hi"})'), "has no method on_hi"),
    "message without a type": (1, on_propose("self.broadcast({})"), 'with a "type", not {}'),
    "body is text": (1, on_propose('self.broadcast("prepare")'), "not 'prepare'"),
    "set in a message": (1, on_propose('self.broadcast({"type": {1}})'), "in on_propose"),
    "returned message": (
        1,
        on_propose('return {"type": "prepare"}'),
        "prints: on_propose returned",
    ),
    "receiver is a number": (1, on_propose('self.send(1, {"type": "a"})'), 'a name such as "n2"'),
    "unknown receiver": (1, on_propose('self.send("A", {"type": "a"})'), "the servers are n1,"),
    "report to the client": (1, on_propose('self.send(client, {"type": "decided"})'), "decided("),
    "slot 0": (1, on_propose('self.decided(0, "x")'), "slots count from 1"),
    "real clock": (1, on_propose('self.show(t=__import__("time").time_ns())'), "the real clock"),
    "seconds are text": (2, on_propose('self.set_timer("t", "1")'), "a number of seconds"),
    "key is a number": (3, on_propose("self.save(1, 1)"), "the key must be a string"),
    "infinity": (3, on_propose('self.save("a", float("inf"))'), "not JSON compliant"),
    "wrong reply": (5, on_write('self.reply(client, body, {"type": "ok"})'), "_ok or error"),
    "send for reply": (5, on_write('self.send(client, {"type": "write_ok"})'), "reply(client,"),
    "no reply": (5, on_write("pass"), "asked every server"),
}


@pytest.mark.sampled(every=3)
@pytest.mark.slow
@pytest.mark.parametrize("name", MISTAKES)
def test_a_mistake_in_the_program_is_explained(name: str) -> None:
    milestone, source, expected_text = MISTAKES[name]
    Path("server.py").write_text(source, encoding="utf-8")

    printed = attack("--milestone", str(milestone), "--timeout", "100", "--", *PYTHON, "server.py")

    assert expected_text in printed
    assert untaught_words(printed, milestone) == []


def test_a_missing_file_is_named() -> None:
    printed = attack("--milestone", "1", "--timeout", "100", "--", *PYTHON, "sever.py")

    assert "can't open file" in printed
    assert untaught_words(printed, 1) == []


def test_a_program_that_hangs_may_be_in_an_endless_loop() -> None:
    Path("server.py").write_text("import time; time.sleep(999)", encoding="utf-8")

    printed = attack("--milestone", "1", "--timeout", "0.1", "--", *PYTHON, "server.py")

    assert "did not start within 0.1 s. Is it in an endless loop" in printed
    assert untaught_words(printed, 1) == []
