"""The requests, output and exit codes of ``multipaxos get``, ``set``, ``watch`` and others."""

import json
import signal
import subprocess
import sys
import threading
from collections.abc import Sequence
from pathlib import Path

import pytest
from click.testing import CliRunner, Result
from tests.cli.loopback_cluster import LoopbackCluster
from tests.client.fake_cluster import DROP_REQUEST, HANG, LOSE_REPLY

from multipaxos.cli import main
from multipaxos.cli.cluster_access.failures import to_cli_error
from multipaxos.client import AuthenticationError
from multipaxos.front_end.commands import resp
from multipaxos.instruments.cli.server_harness import wait_until
from multipaxos.machines.register import Register

WAIT_SECONDS_MAX = 15.0
SHORT_TIMEOUT = ("--timeout", "0.3")


def run(cluster: LoopbackCluster, *arguments: str) -> Result:
    name, *rest = arguments
    return CliRunner().invoke(main, [name, "--config", str(cluster.config_path), *rest])


def check_output(
    cluster: LoopbackCluster, arguments: Sequence[str], expected_output: str, code: int = 0
) -> None:
    """Run a command, and check its exit code and its stdout followed by its stderr."""
    result = run(cluster, *arguments)
    assert result.stdout + result.stderr == expected_output
    assert result.exit_code == code


# -- results ---------------------------------------------------------------------------------------


def test_a_register_is_set_read_and_compared(register: LoopbackCluster) -> None:
    check_output(register, ["get"], "no value has been set yet\n")
    check_output(register, ["cas", "--absent", "first"], "done: link 2\n")
    check_output(
        register, ["cas", "--absent", "second"], "not done: there is a value, as of link 3\n", 3
    )
    check_output(register, ["cas", "first", "tab\there"], "done: link 4\n")
    check_output(register, ["get"], "tab\\there\n")
    check_output(
        register, ["cas", "x", "y"], "not done: the value is not as expected, as of link 6\n", 3
    )
    check_output(register, ["set", "--", "-5"], "done: link 7\n")
    check_output(register, ["get"], "-5\n")


def test_a_dictionary_is_set_read_and_compared(dictionary: LoopbackCluster) -> None:
    check_output(dictionary, ["get", "k"], 'there is no key "k"\n')
    check_output(
        dictionary, ["set", "k", "v", "--xx"], "not done: the key does not exist, as of link 2\n", 3
    )
    check_output(dictionary, ["set", "k", "v", "--nx"], "done: link 3\n")
    check_output(
        dictionary, ["set", "k", "v", "--nx"], "not done: the key exists, as of link 4\n", 3
    )
    check_output(dictionary, ["set", "k", "w", "--xx"], "done: link 5\n")
    check_output(dictionary, ["cas", "k", "w", "x"], "done: link 6\n")
    check_output(
        dictionary, ["cas", "--absent", "k", "x"], "not done: there is a value, as of link 7\n", 3
    )
    check_output(dictionary, ["get", "k"], "x\n")
    check_output(dictionary, ["delete", "k", "l", "k"], "deleted 1 of 2 keys: link 9\n")
    check_output(dictionary, ["delete", "k"], "deleted 0 of 1 key: link 10\n")


def test_any_command_is_executed(dictionary: LoopbackCluster) -> None:
    check_output(dictionary, ["execute", "incr", "n"], "(integer) 1\n")
    check_output(dictionary, ["execute", "--", "INCRBY", "n", "-3"], "(integer) -2\n")
    check_output(dictionary, ["execute", "mget", "n", "no"], '1) "-2"\n2) (nil)\n')
    check_output(
        dictionary,
        ["execute", "CAS", "n", "x", "y"],
        "not done: its condition did not hold\n",
        3,
    )
    check_output(dictionary, ["execute", "SET", "n", "many"], "OK\n")
    check_output(
        dictionary, ["execute", "INCR", "n"], "Value is not an integer or out of range.\n", 2
    )
    check_output(
        dictionary,
        ["execute", "incr"],
        "Wrong number of arguments for 'incr' command. Usage: INCR key\n",
        2,
    )


def test_the_error_for_an_unknown_command_lists_the_known_ones(register: LoopbackCluster) -> None:
    """The list comes from the servers, which may run a custom state machine."""
    command_signatures = Register.forms
    names = ", ".join(command_signatures)
    check_output(
        register, ["execute", "fly"], f"Unknown command 'FLY'. Known commands: {names}.\n", 2
    )


def test_results_are_available_as_json(dictionary: LoopbackCluster) -> None:
    check_output(
        dictionary, ["set", "--json", "k", "v"], '{"link": 1, "key": "k", "result": true}\n'
    )
    check_output(
        dictionary,
        ["set", "--json", "--nx", "k", "v"],
        '{"link": 2, "key": "k", "result": false}\n',
        3,
    )
    check_output(dictionary, ["get", "--json", "k"], '{"link": 3, "key": "k", "value": "v"}\n')
    check_output(dictionary, ["get", "--json", "no"], '{"link": 4, "key": "no", "value": null}\n')
    check_output(dictionary, ["delete", "--json", "k"], '{"link": 5, "keys": ["k"], "result": 1}\n')
    check_output(
        dictionary, ["execute", "--json", "MGET", "a", "b"], '{"link": 6, "result": [null, null]}\n'
    )


def test_a_stale_read_is_labelled(register: LoopbackCluster) -> None:
    register.run_as_other_client("SET", "old")
    register.by_uid["B"].partitioned_at_link = 2
    register.run_as_other_client("SET", "new")

    stale = run(register, "get", "--stale", "--via", "B")
    assert stale.stdout == "old\n"
    assert stale.stderr == ("stale: read from server B, as of link 1; a newer value may exist\n")
    assert json.loads(run(register, "get", "--stale", "--json").stdout) == {
        "link": 2,
        "key": None,
        "value": "new",
        "stale": True,
        "server": "A",
    }
    assert len(register.links) == 3


# -- commands with and without keys ----------------------------------------------------------------


@pytest.mark.parametrize(
    "arguments", [["get"], ["set", "v"], ["cas", "a", "b"], ["get", "--stale"]]
)
def test_a_dictionary_requires_a_key(dictionary: LoopbackCluster, arguments: list[str]) -> None:
    message = "These servers hold a dictionary: give the key first.\n"
    check_output(dictionary, arguments, message, 2)


# -- choice of servers -----------------------------------------------------------------------------


def test_the_keyless_client_command_is_refused_on_a_dictionary(dictionary: LoopbackCluster) -> None:
    result = run(dictionary, "client", "A", "v")

    assert result.stderr.startswith("refused: wrong number of arguments for 'set' command. These")
    assert f"use 'multipaxos set KEY VALUE --config {dictionary.config_path}'" in result.stderr
    assert result.exit_code == 1


def test_the_servers_are_asked_in_the_order_given(register: LoopbackCluster) -> None:
    register.kill(register.by_uid["C"].endpoint)

    check_output(register, ["set", "v", "--via", "C,B"], "done: link 1\n")

    # The handshake names the expected cluster and server.
    assert register.has_received("B", "MULTIPAXOS", "HELLO", "main", "B")
    assert not register.by_uid["A"].received


def test_a_server_given_by_address_may_have_any_name(register: LoopbackCluster) -> None:
    host, port = register.by_uid["B"].endpoint

    check_output(register, ["set", "v", "--via", f"{host}:{port}"], "done: link 1\n")

    assert ["MULTIPAXOS", "HELLO"] in register.by_uid["B"].received


def test_servers_of_another_cluster_get_no_request(register: LoopbackCluster) -> None:
    for uid, server in register.by_uid.items():
        server.hello_reply = resp.error(f"OTHER server {uid} of cluster other")

    result = run(register, "set", "v", "--timeout", "3600")

    assert result.exit_code == 2
    assert (
        "is server A of cluster other, but the configuration says A of cluster main"
    ) in result.stderr
    assert "Nothing was done." in result.stderr
    assert len(register.links) == 1


@pytest.mark.parametrize("arguments", [["handover", "B"], ["recover"], ["upgrade"]])
def test_admin_commands_report_a_missing_password(
    register: LoopbackCluster, arguments: list[str]
) -> None:
    """The servers run, so "none answers" would mislead."""
    for server in register.by_uid.values():
        server.password = "secret"

    result = run(register, *arguments)

    assert (result.exit_code, "requires a password" in result.output) == (2, True), result.output


def test_a_server_error_keeps_its_question_mark() -> None:
    """Redis's error for an unneeded password ends with a question mark."""
    error = to_cli_error(AuthenticationError("are you sure?"), is_read=True).format_message()

    assert error.startswith("Are you sure? Nothing was done.")


def test_the_password_comes_from_a_file(register: LoopbackCluster, tmp_path: Path) -> None:
    for server in register.by_uid.values():
        server.password = "secret"
    right = tmp_path / "right"
    wrong = tmp_path / "wrong"
    right.write_text("secret\n")
    wrong.write_text("guess\n")
    for path in (right, wrong):
        path.chmod(0o600)

    check_output(register, ["set", "v", "--password-file", str(right)], "done: link 1\n")
    for options in (["--password-file", str(wrong)], []):
        result = run(register, "get", *options)
        assert result.exit_code == 2
        assert "password" in result.stderr
        assert "--password-file, or in client_password_file" in result.stderr

    text = register.config_path.read_text()
    register.config_path.write_text('client_password_file = "right"\n' + text)
    check_output(register, ["get"], "v\n")
    register.config_path.write_text('client_password_file = "missing"\n' + text)
    check_output(register, ["get", "--password-file", str(right)], "v\n")
    assert run(register, "get").exit_code == 2


# -- errors and unknown outcomes -------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize(
    "scripted_reply", [HANG, DROP_REQUEST, LOSE_REPLY, resp.error("UNKNOWN the server stops")]
)
def test_a_write_without_a_reply_reports_an_unknown_outcome(
    register: LoopbackCluster, scripted_reply: bytes
) -> None:
    for server in register.by_uid.values():
        server.scripted_replies.extend([scripted_reply] * 200)

    result = run(register, "set", "v", *SHORT_TIMEOUT)

    assert result.stderr.startswith("outcome unknown: the change may have been made")
    assert "or never (127.0.0.1:" in result.stderr
    assert result.stderr.endswith("Read before you try again.\n")
    assert result.exit_code == 1


def test_a_read_without_an_answer_changed_nothing(register: LoopbackCluster) -> None:
    for server in register.by_uid.values():
        server.scripted_replies.extend([HANG] * 200)

    result = run(register, "get", *SHORT_TIMEOUT)

    assert "and nothing was changed" in result.stderr
    assert result.exit_code == 1


@pytest.mark.slow
@pytest.mark.parametrize(
    "arguments, expected_warning",
    [
        (["set", "v"], "interrupted before the outcome was known: the change may still"),
        (["execute", "SET", "v"], "interrupted before the outcome was known: the change may"),
        (["get"], ""),
    ],
)
def test_ctrl_c_warns_that_a_write_may_still_be_applied(
    register: LoopbackCluster, arguments: list[str], expected_warning: str
) -> None:
    for server in register.by_uid.values():
        server.scripted_replies.extend([HANG] * 200)
    name, *rest = arguments
    with subprocess.Popen(
        [sys.executable, "-m", "multipaxos", name, "--config", str(register.config_path), *rest],
        stderr=subprocess.PIPE,
        text=True,
        # A background process ignores SIGINT, and its child would inherit that.
        preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),  # noqa: PLW1509
    ) as process:
        is_received = wait_until(
            lambda: register.has_received("A", "MULTIPAXOS", "PROPOSE"), seconds=WAIT_SECONDS_MAX
        )
        process.send_signal(signal.SIGINT)
        _, error = process.communicate(timeout=30)

    assert is_received
    assert error.strip().startswith(expected_warning)
    assert bool(error.strip()) == bool(expected_warning)
    assert process.returncode == 130


def test_a_refused_write_is_reported_as_not_applied(
    register: LoopbackCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    for server in register.by_uid.values():
        server.scripted_replies.append(
            resp.error("REFUSED:BUSY busy: 7 updates are already waiting")
        )
    # Make the backoff longer than the timeout, so that the client does not retry.
    for name in ("BACKOFF_SECONDS", "REST_SECONDS_MAX"):
        monkeypatch.setattr(f"multipaxos.client.servers.{name}", 1000.0)

    check_output(
        register,
        ["set", "v", "--timeout", "60"],
        "refused, nothing was changed: busy: 7 updates are already waiting. Try again.\n",
        1,
    )


@pytest.mark.slow
def test_errors_are_available_as_json(register: LoopbackCluster) -> None:
    def error_kind(*arguments: str, timeout: tuple[str, str] = ("--timeout", "600")) -> str:
        result = run(register, *arguments, "--json", *timeout)
        assert result.stdout == ""
        (line,) = result.stderr.splitlines()
        error = json.loads(line)
        assert error["reason"]
        return str(error["error"])

    assert error_kind("execute", "sing") == "command"
    assert error_kind("set", "a", "b", "c") == "input"
    assert (
        error_kind("set")
        == error_kind("get", "--sing")
        == error_kind("watch", "--count", "x")
        == "input"
    )
    register.by_uid["A"].scripted_replies.append(resp.error("REFUSED the value is too large"))
    assert error_kind("set", "v") == "refused"
    for server in register.by_uid.values():
        server.scripted_replies.extend([HANG] * 200)
    assert error_kind("set", "v", timeout=SHORT_TIMEOUT) == "unknown"
    for uid, server in register.by_uid.items():
        server.hello_reply = resp.error(f"OTHER server {uid} of cluster other")
    assert error_kind("set", "v") == "other server"
    for server in register.by_uid.values():
        server.hello_reply = resp.error("NOAUTH Authentication required.")
    assert error_kind("set", "v") == "password"
    for server in register.by_uid.values():
        register.kill(server.endpoint)
    assert error_kind("set", "v", timeout=SHORT_TIMEOUT) == "unreachable"


# -- watch -----------------------------------------------------------------------------------------


def watch(cluster: LoopbackCluster, *arguments: str, writes: Sequence[tuple[str, ...]]) -> Result:
    """Run ``watch``, and let another client make *writes* once the watch has begun."""
    results: list[Result] = []
    requests = cluster.by_uid["A"].received
    requests.clear()
    thread = threading.Thread(target=lambda: results.append(run(cluster, "watch", *arguments)))
    thread.start()
    assert wait_until(
        lambda: cluster.has_received("A", "MULTIPAXOS", "WATCH"), seconds=WAIT_SECONDS_MAX
    )
    for command in writes:
        cluster.run_as_other_client(*command)
    thread.join(WAIT_SECONDS_MAX)
    assert not thread.is_alive()
    return results[0]


def test_each_new_value_is_printed_once(register: LoopbackCluster) -> None:
    writes = [("SET", "a\n"), ("SET", "a\n"), ("SET", "b"), ("SET", "c")]

    result = watch(register, "--count", "2", writes=writes)

    assert result.stdout == 'link 2  "a\\n"\nlink 4  "b"\n'
    assert result.stderr == "watching all changes, at most 2\n"
    assert result.exit_code == 0


def test_watch_reports_writes_and_deletions_of_all_keys_or_one_key(
    dictionary: LoopbackCluster,
) -> None:
    writes = [("MSET", "k", "1", "other", "2"), ("DEL", "k")]

    all_keys = watch(dictionary, "--count", "3", writes=writes)
    one_key = watch(dictionary, "k", "--count", "2", "--json", writes=writes)

    assert all_keys.stdout == 'link 2  "k" = "1"\nlink 2  "other" = "2"\nlink 3  "k" deleted\n'
    first, second = map(json.loads, one_key.stdout.splitlines())
    assert first == {"link": 5, "index": 0, "key": "k", "value": "1", "missed": False}
    assert (second["link"], second["value"]) == (6, None)
    assert one_key.stderr == ""


def test_a_prefix_is_watched(dictionary: LoopbackCluster) -> None:
    writes = [("MSET", "other", "1", "jobs/a", "2")]

    result = watch(dictionary, "--prefix", "jobs/", "--count", "1", writes=writes)

    assert result.stdout == 'link 2  "jobs/a" = "2"\n'
    assert run(dictionary, "watch", "k", "--prefix", "jobs/").exit_code == 2


def test_advice_shows_no_password(register: LoopbackCluster) -> None:
    address = "{}:{}".format(*register.by_uid["A"].endpoint)
    refusal = b"-REFUSED first run 'multipaxos upgrade finish'\r\n"
    register.by_uid["A"].scripted_replies.extend([refusal] * 2)
    assert f" --via {address}'" in run(register, "get", "k", "--via", address).stderr
    register.by_uid["A"].password = "sesame"

    stderr = run(register, "get", "k", "--via", f"redis://:sesame@{address}").stderr

    assert " --via ADDRESSES'" in stderr
    assert "sesame" not in stderr


def test_missed_changes_are_reported(register: LoopbackCluster) -> None:
    for server in register.by_uid.values():
        server.first_retained_link = 5
    writes = [("SET", "1"), ("SET", "2")]

    result = watch(register, "--count", "1", writes=writes)

    assert "changes were missed: no server still has all of them; " in result.stderr
    assert result.stdout.startswith("link ")


def test_missed_changes_of_a_dictionary_have_no_value(dictionary: LoopbackCluster) -> None:
    dictionary.run_as_other_client("SET", "k", "v")
    for server in dictionary.by_uid.values():
        server.first_retained_link = 50

    result = watch(dictionary, "--count", "1", writes=[("SET", "k", "w")])

    assert "read again what you rely on" in result.stderr
    assert result.stdout == ""
    assert result.exit_code == 0
