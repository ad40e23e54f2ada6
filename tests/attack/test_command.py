"""Tests the command line of ``multipaxos attack``."""

from pathlib import Path

import pytest
from click.testing import CliRunner, Result
from tests.attack.support import (
    SOLUTION_WITHOUT_QUORUM,
    python_command,
    write_server,
    write_solution,
)

from multipaxos.cli import main

MAELSTROM_NODE = """
import json, sys
values, asked = {}, {}
def send(dest, body): print(json.dumps(dict(src=name, dest=dest, body=body)), flush=True)
for number, line in enumerate(sys.stdin):
    message = json.loads(line)
    src, name, body = message["src"], message["dest"], message["body"]
    reply = dict(type=body["type"] + "_ok", in_reply_to=body.get("msg_id"))
    if body["type"] == "init":
        assert body.keys() == {"type", "msg_id", "node_id", "node_ids"} and len(message) == 3
        assert body["node_ids"][0] == "n0"
        send("seq-kv", dict(type="write", key=name, value=0, msg_id=-1))
        assert json.loads(sys.stdin.readline())["body"]["in_reply_to"] == -1
        send(src, reply)
    elif src == "lin-kv":
        client, msg_id = asked.pop(body["in_reply_to"])
        send(client, body | dict(in_reply_to=msg_id))
        send(client, dict(type="afterthought", in_reply_to=msg_id))
        send(client, dict(type="afterthought"))
    elif IS_PROXY:
        asked[number] = src, body["msg_id"]
        send("lin-kv", body | dict(msg_id=number))
    else:
        send(src, reply | dict(value=None))
"""
"""A plain Maelstrom node. With IS_PROXY it forwards to lin-kv; otherwise it stores nothing."""


@pytest.fixture(autouse=True)
def _in_tmp_path(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def attack(options: str, command: tuple[str, ...]) -> Result:
    arguments = ["attack", "--timeout", "100", *options.split(), "--", *command]
    return CliRunner().invoke(main, arguments, catch_exceptions=False)


def test_a_failure_is_drawn_and_replays_until_the_program_is_fixed(tmp_path: Path) -> None:
    failed = attack("--milestone 1", write_server(tmp_path, SOLUTION_WITHOUT_QUORUM))
    replayed = attack("--replay attack.json", write_server(tmp_path, SOLUTION_WITHOUT_QUORUM))
    fixed = attack("--replay attack.json", write_solution(tmp_path, "one_value.py"))

    assert (failed.exit_code, replayed.exit_code, fixed.exit_code) == (1, 1, 0)
    # The warning that there is no sandbox, three labels of the diagram, and the violation.
    for expected in ("unconfined", "take value=x", "prints: got x", "shows last=x", "Agreement: n"):
        assert expected in failed.output
    assert replayed.output in failed.output
    assert "breaks no rule now" in fixed.output


def test_a_few_runs_do_not_pass_a_milestone(tmp_path: Path) -> None:
    result = attack("--milestone 1 --runs 2", write_solution(tmp_path, "one_value.py"))

    assert result.exit_code == 0
    assert "passing the milestone takes 1,000 runs" in result.output


def test_the_legend_stands_apart_and_long_values_wrap_between_their_items(tmp_path: Path) -> None:
    """A bare "x lost" above the verdict would read as if the value x were lost."""
    methods = """
    def on_propose(self, client, body):
        self.show(log=["entry"] * 20)
        self.save("key", 1)
        self.decided(1, "unproposed")
    """

    result = attack("--milestone 1", write_server(tmp_path, methods))

    assert "Legend: # saved\n\nValidity: " in result.output
    assert result.output.count("entry") == 20


def test_a_node_for_maelstrom_runs_in_real_time() -> None:
    """As in Maelstrom, a node may use a service during init, and clients ignore extra replies."""
    result = attack("--seconds 0.2", python_command(MAELSTROM_NODE.replace("IS_PROXY", "True")))

    assert result.exit_code == 0
    assert "1 run in real time" in result.output


def test_a_failure_in_real_time_is_explained_and_can_be_shown_again() -> None:
    """A real-time run cannot be re-executed, so the saved file holds its events."""
    command = python_command(MAELSTROM_NODE.replace("IS_PROXY", "False"))

    results = [attack("--seconds 0.2", command), attack("--replay attack.json", command)]

    for result in results:
        assert result.exit_code == 1
        assert "Linearizability: c" in result.output
        assert "cas_ok" in result.output or "write_ok" in result.output


def test_a_workload_mismatch_names_the_options_that_choose_one(tmp_path: Path) -> None:
    """A student may have left out --milestone."""
    result = attack("", write_server(tmp_path, SOLUTION_WITHOUT_QUORUM))

    assert "use --milestone or --workload" in " ".join(result.output.split())


def test_a_file_of_the_user_s_is_not_overwritten(tmp_path: Path) -> None:
    Path("attack.json").write_text("mine", encoding="utf-8")

    result = attack("--milestone 1", write_server(tmp_path, SOLUTION_WITHOUT_QUORUM))

    assert "was not overwritten" in result.output
    assert Path("attack.json").read_text(encoding="utf-8") == "mine"


@pytest.mark.parametrize(
    "options, command, expected_text",
    [
        ("", "", "Name the program"),
        ("", "./missing", "./missing cannot be started"),
        ("--faults fire", "x", 'There is no fault "fire"'),
        ("--milestone 1 --nodes 3", "x", "--nodes does not go with --milestone"),
        ("--replay bad.json --seed 2", "x", "--seed does not go with --replay"),
        ("--replay bad.json", "x", "bad.json is not a run that an attack saved"),
        ("--replay missing.json", "x", "missing.json cannot be read"),
        # --lab shows the run in the browser UI.
        ("--port 1", "x", "add --lab"),
    ],
)
def test_bad_input_is_refused(options: str, command: str, expected_text: str) -> None:
    Path("bad.json").write_text("{}", encoding="utf-8")

    result = attack(options, tuple(command.split()))

    assert result.exit_code == 2
    assert expected_text in result.output
