"""
Runs example/, the small teaching implementation of multi-Paxos, as real processes.

The tests follow the console sessions of its guides (READMEs), and inject bad input and I/O
failures. "Defect N" is a known bug of the original code from "Understanding Paxos", as numbered in
tests/defects.
"""

import json
import os
import re
import shlex
import shutil
import socket
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner
from tests.example.guide import STORE_GUIDE, blocks, solution
from tests.live.fork_server import PYTHON_PRELOADING_LIBRARIES

from multipaxos.cli import main
from multipaxos.instruments.cli.server_harness import free_ports, wait_until

pytestmark = [pytest.mark.live, pytest.mark.usefixtures("forked")]
WAIT_SECONDS_MAX = 60
LONG_TIMEOUT_LINE = "WAIT_SECONDS = 50"
SHORT_TIMEOUT_LINE = "WAIT_SECONDS = 0.5"
STATE_FILE_OF_0_14_0 = (
    '[{"instance":2,"last_link":{"value":"x","master":null,"is_renewal":false},"acceptor":{"pro'
    'mised_id":[0,""],"accepted_id":[0,""],"accepted_value":null},"last_number":0},3211533376]\n'
)


class ExampleCopy:
    """A copy of the example in *folder*, on free ports, and the servers that run from it."""

    def __init__(self, folder: Path) -> None:
        assert CliRunner().invoke(main, ["example", str(folder)]).exit_code == 0
        self.folder = folder
        self.ports = dict(zip("ABC", free_ports(3, socket.SOCK_DGRAM), strict=True))
        self.edit("config.py", "FIRST_PORT + index", f"{self.ports}[uid]")
        self.edit("store/__init__.py", "port + 10", "port")
        self.edit("store/client.py", "WAIT_SECONDS = 5", LONG_TIMEOUT_LINE)
        self.program = ["server.py"]
        self.servers: dict[str, subprocess.Popen[bytes]] = {}

    def edit(self, name: str, old: str, new: str) -> None:
        """Replace *old* by *new* in the file *name*."""
        text = (self.folder / name).read_text(encoding="utf-8")
        assert old in text
        (self.folder / name).write_text(text.replace(old, new), encoding="utf-8")

    def start(self, uids: str, *options: str, **environment: str) -> None:
        """Start servers, and wait until they listen."""
        for uid in uids:
            with (self.folder / f"{uid}.log").open("wb") as log:
                self.servers[uid] = subprocess.Popen(
                    [*PYTHON_PRELOADING_LIBRARIES, *self.program, *options, uid],
                    cwd=self.folder,
                    env=os.environ | environment,
                    stdout=log,
                    stderr=log,
                )
        self.wait_for_output(uids, "is listening")

    def kill(self, uids: str) -> None:
        """End servers with kill -9."""
        for uid in uids:
            server = self.servers.pop(uid)
            server.kill()
            server.wait()
            assert "Traceback" not in self.console(uid)

    def run(self, *arguments: str) -> tuple[int, str]:
        """Run a Python program to its end; return its exit code and all that it printed."""
        result = subprocess.run(
            [*PYTHON_PRELOADING_LIBRARIES, *arguments],
            cwd=self.folder,
            capture_output=True,
            text=True,
            check=False,
            timeout=WAIT_SECONDS_MAX,
        )
        assert "Traceback" not in result.stderr, result.stderr
        return result.returncode, result.stdout + result.stderr

    def run_store_client(self, *arguments: str, expected: str) -> None:
        """Run the store's client. It waits only briefly if no answer is *expected*."""
        wait = SHORT_TIMEOUT_LINE if "no answer" in expected else LONG_TIMEOUT_LINE
        self.edit("store/client.py", LONG_TIMEOUT_LINE, wait)
        is_error = expected.startswith(("unknown:", "refused:", "Nothing was sent:"))
        assert self.run("-m", "store.client", *arguments) == (is_error, expected)
        self.edit("store/client.py", wait, LONG_TIMEOUT_LINE)

    def send(self, uid: str, datagram: bytes, *, port: int = 0) -> None:
        """Send *datagram* to *uid* from *port*, or from any."""
        with socket.socket(type=socket.SOCK_DGRAM) as udp:
            udp.bind(("127.0.0.1", port))
            udp.sendto(datagram, ("127.0.0.1", self.ports[uid]))

    def propose(self, uid: str, value: str) -> None:
        """Do what client.py does, without starting a process."""
        self.send(uid, json.dumps([0, "Propose", {"value": value}]).encode())

    def console(self, uid: str) -> str:
        """Return what *uid* has printed since its last start."""
        return (self.folder / f"{uid}.log").read_text(encoding="utf-8", errors="replace")

    def wait(self, condition: Callable[[], object]) -> None:
        """Wait for *condition*, or fail with all consoles."""
        is_met = wait_until(lambda: bool(condition()), seconds=WAIT_SECONDS_MAX)
        assert is_met, "\n".join(map(self.console, self.servers))

    def wait_for_output(self, uids: str, text: str) -> None:
        """Wait until all of *uids* have printed *text*."""
        self.wait(lambda: all(text in self.console(uid) for uid in uids))

    def master(self) -> str:
        """Wait until the running servers have decided on one of them as master, and return it."""

        def reported_masters() -> set[str]:
            line = r"^link \d+ = .*\(master (.)\)$"
            matches_per_server = [
                re.findall(line, self.console(uid), re.MULTILINE) for uid in self.servers
            ]
            return {matches[-1] if matches else "" for matches in matches_per_server}

        self.wait(lambda: len(reported_masters()) == 1 and reported_masters() <= set(self.servers))
        return reported_masters().pop()


@pytest.fixture
def example(tmp_path: Path) -> Iterator[ExampleCopy]:
    """Yield a fresh copy of the example, and kill its servers afterwards."""
    example = ExampleCopy(tmp_path / "my paxos")
    yield example
    example.kill("".join(example.servers))


def test_the_scripts_in_the_root_run_the_example(tmp_path: Path) -> None:
    example = ExampleCopy(tmp_path / "example")
    for name in ("server.py", "client.py"):
        shutil.copy(Path(__file__).parents[3] / name, tmp_path)
    example.program = ["../server.py"]
    try:
        example.start("AB", "--master")

        assert example.run("../client.py", example.master(), "hello")[0] == 0

        example.wait_for_output("AB", "= 'hello'")
    finally:
        example.kill("".join(example.servers))


def swap_a_and_b(line: str) -> str:
    return re.sub(r"\b[AB]\b", lambda match: "AB".replace(match[0], ""), line)


@pytest.mark.sampled(every=2)
@pytest.mark.parametrize(
    "session", blocks("console") + blocks("console", guide=STORE_GUIDE), ids=lambda _: "session"
)
def test_a_session_of_the_guide_prints_what_it_says(example: ExampleCopy, session: str) -> None:
    """Servers are stopped with kill -9. If B is elected master, A and B swap names."""
    is_swapped = False
    for guide_line, output in re.findall(r"(.+)\n((?:[^$#].*\n)*)", session):
        line = swap_a_and_b(guide_line) if is_swapped else guide_line
        command, _, comment = line.removeprefix("$ ").partition("# ")
        match shlex.split(command):
            case ["python", "server.py", *options, uid]:
                example.start(uid, *options)
            case ["python", "client.py", *arguments]:
                assert example.run("client.py", *arguments)[0] == 0
            case ["python", "-m", "store.client", *arguments]:
                example.run_store_client(*arguments, expected=output)
            case ["python", "-m", step, uid]:
                example.program = ["-m", step]
                example.start(uid)
            case ["rm", name]:
                (example.folder / name).unlink()
            case [] if comment.startswith("Stop"):
                example.kill("".join(re.findall(r"\b[ABC]\b", comment.partition(",")[0])))
            case [] if comment.startswith("Wait"):
                is_swapped = example.master() == "B"
            case _:
                pytest.fail(f"unknown step: {line}")
        if command and comment:
            uids, text = re.split(r" prints?: ", comment)
            example.wait_for_output(uids.replace(" and ", ""), text)


def test_the_store_keeps_text_and_refuses_what_does_not_fit(example: ExampleCopy) -> None:
    example.program, text = ["-m", "store.step3_reads"], '"é\\' * 200
    example.start("AB")
    full_error = "refused: the store would not fit into a datagram\n"
    too_long_error = "Nothing was sent: a command may have at most 1000 characters.\n"

    example.run_store_client("A", "set", "tag", text, "--id=ann/1", expected="OK\n")
    example.run_store_client("A", "set", "more", text, "--id=ann/2", expected=full_error)
    example.run_store_client("A", "set", "more", "x" * 1000, expected=too_long_error)
    example.propose("A", "bare")

    example.wait_for_output("A", "the store takes only commands")
    example.run_store_client("A", "get", "tag", expected=f"{text}\n")
    assert [path.parent.name for path in example.folder.rglob("A.json")] == ["store"]


def test_the_console_shows_the_lines_of_the_guide(example: ExampleCopy) -> None:
    """Only ``--verbose`` shows Sync, the periodic report of a server's link number."""
    example.start("A", "--verbose")
    example.start("B")

    example.propose("A", "hello")
    example.wait_for_output("B", "link 1 = 'hello'")
    example.wait_for_output("A", "B -> A  link 2  Sync 2")

    shown, _ = blocks("text")  # The second block is a diagram, not console output.
    assert set(shown.splitlines()) <= set(example.console("B").splitlines())
    assert "Sync" not in example.console("B")


def test_the_value_survives_crashes_and_toggling_the_master_option(example: ExampleCopy) -> None:
    example.start("AB")
    example.propose("A", "one")
    example.wait_for_output("AB", "link 1 = 'one'")
    example.kill("AB")

    example.start("ABC", "--master")
    first = example.master()
    example.wait_for_output("ABC", "= 'one' (master ")
    example.kill(first)
    second = example.master()
    example.propose(second, "two")
    example.wait_for_output("".join(example.servers), f"= 'two' (master {second})")
    example.kill("".join(example.servers))

    example.start(first + second)
    example.wait_for_output(first, "= 'two'")
    example.propose(first, "three")
    example.wait_for_output(first + second, "= 'three'\n")


def test_the_solutions_of_the_guide_work_together(example: ExampleCopy) -> None:
    for name, mixin in (
        ("take_turns", "TakeTurns"),
        ("greeting", "Greeting"),
        ("answering", "Answering"),
    ):
        (example.folder / f"{name}.py").write_text(solution(f"{name}.py"), encoding="utf-8")
        example.edit("server.py", "class Server(", f"from {name} import *\nclass Server({mixin}, ")
    last_line = (example.folder / "client.py").read_text(encoding="utf-8").splitlines()[-1]
    waiting = solution("client.py").replace("(5)", f"({WAIT_SECONDS_MAX})")
    example.edit("client.py", last_line.strip(), waiting.replace("\n", "\n        "))

    example.start("A")
    example.start("B")

    example.wait_for_output("A", "B is up, and knows ''")
    assert example.run("client.py", "A", "hello") == (0, '[2,"Chosen",{"number":1}]\n')


def test_each_bad_datagram_is_logged_and_changes_nothing(example: ExampleCopy) -> None:
    """Guards against defect 11: an unknown sender must not vote or catch a server up."""
    example.start("AB")
    catch_up = b'[9, "CatchUp", {"number": 999999999999, "link": {"value": "forged"}}]'
    garbage = [
        *(b"", b"\xff\x00", b"{}", b"[1]", b'[1, "Sync", ' + b"[" * 8000, b'["1", "Sync", {}]'),
        *(b'[1, "", {}]', b'[1, "Nothing", {}]', b'[1, "prepare", {}]', b'[1, "Prepare", {}]'),
        b'[1, "Accept", {"proposal_id": [9, "C"], "value": 5}]',
        b'[1, "Accept", {"proposal_id": [9, "C"], "value": null}]',
        b'[0, "Propose", {"value": null}]',
        b'[0, "Propose", {"value": "\xff"}]',
        b'[0, "Propose", {"value": "' + b"x" * 1001 + b'"}]',
    ]

    example.send("A", catch_up)
    for datagram in garbage:
        example.send("A", datagram, port=example.ports["C"])
    example.propose("A", "x")

    example.wait_for_output("AB", "link 1 = 'x'")
    assert example.console("A").count("ignored a datagram from") == len(garbage) + 1


@pytest.mark.usefixtures("unforked")
def test_the_longest_value_fits_every_message_and_any_terminal(example: ExampleCopy) -> None:
    """Guards against defect 12. JSON needs six bytes for a control character."""
    example.start("AB", PYTHONIOENCODING="ascii")

    assert example.run("client.py", "A", "\x1b" * 999 + "é")[0] == 0
    refused = example.run("client.py", "A", "x" * 1001)

    example.wait_for_output("AB", "link 1 = '" + r"\x1b" * 999 + r"\xe9'")
    assert refused == (1, "Nothing was sent: a value may have at most 1000 characters.\n")


def test_a_damaged_state_file_stops_the_start(example: ExampleCopy) -> None:
    """Guards against defects 8 and 22: a damaged file must not be treated as missing."""
    example.start("AB")
    example.propose("A", "x")
    example.wait_for_output("A", "link 1 = 'x'")
    example.kill("AB")
    file = example.folder / "A.json"
    good = file.read_bytes()

    for damaged in (b"", good[:40], b"[{}, 0]", good.replace(b'"instance":2', b'"instance":1')):
        file.write_bytes(damaged)
        code, printed = example.run("server.py", "A")
        assert (code, file.read_bytes()) == (1, damaged)
        assert "A.json is damaged" in printed

    file.write_bytes(json.dumps(json.loads(good), indent=2).replace("\n", "\r\n").encode())
    example.start("A")
    example.wait_for_output("A", "resuming from A.json: link 1 = 'x'")


def test_a_state_file_of_other_members_stops_the_start(example: ExampleCopy) -> None:
    """C, D and E would be a majority that has never heard of link 1."""
    example.start("AB")
    example.propose("A", "x")
    example.wait_for_output("A", "link 1 = 'x'")
    example.kill("AB")
    example.edit("config.py", 'enumerate("ABC")', 'enumerate("ABCDE")')
    example.edit("config.py", "[uid])", ".get(uid, 0))")

    code, printed = example.run("server.py", "A")

    assert code == 1
    assert "A.json is from a cluster of A, B, C, so A cannot vote." in printed


def test_a_state_file_of_release_0_14_0_opens(example: ExampleCopy) -> None:
    (example.folder / "A.json").write_text(STATE_FILE_OF_0_14_0, encoding="utf-8")

    example.start("A")

    example.wait_for_output("A", "resuming from A.json: link 1 = 'x'")


def test_a_second_server_on_one_file_or_port_is_refused(example: ExampleCopy) -> None:
    """Guards against defect 22."""
    example.start("A")
    example.edit(
        "config.py", str(example.ports), str(example.ports | {"A": 0, "B": example.ports["A"]})
    )

    on_file = example.run("server.py", "A")
    on_port = example.run("server.py", "B")

    assert (on_file[0], on_port[0]) == (1, 1)
    assert "Is A running already?" in on_file[1]
    assert f"Cannot listen on 127.0.0.1:{example.ports['A']}" in on_port[1]


def test_a_host_may_be_given_by_name(example: ExampleCopy) -> None:
    example.edit("config.py", '"127.0.0.1"', '"localhost"')
    example.start("AB")

    assert example.run("client.py", "A", "x")[0] == 0

    example.wait_for_output("AB", "link 1 = 'x'")


@pytest.mark.parametrize(
    "old, new, error_text",
    [
        ('"127.0.0.1"', '"a..b"', "A host in config.py has no IPv4 address"),
        ('"7401"', '"many"', "PAXOS_PORT must be a port number"),
        ("[uid])", "[uid] + 65536)", "port must be 0-65535"),
    ],
)
def test_a_bad_address_gets_an_error_message(
    example: ExampleCopy, old: str, new: str, error_text: str
) -> None:
    example.edit("config.py", old, new)

    for code, printed in (example.run("server.py", "A"), example.run("client.py", "A", "x")):
        assert (code, error_text in printed) == (1, True), printed


def test_a_failed_save_stops_the_server_before_it_votes(example: ExampleCopy) -> None:
    """Guards against defect 7."""
    (example.folder / "B.new").mkdir()
    example.start("AB")

    example.propose("A", "x")

    assert example.servers["B"].wait(WAIT_SECONDS_MAX) == 1
    assert "Cannot save" in example.console("B")
    assert "Promise" not in example.console("B")


def test_a_failed_send_is_a_lost_message(example: ExampleCopy) -> None:
    """Guards against defect 21. Sending to port 0 always fails."""
    example.edit("config.py", str(example.ports), str(example.ports | {"A": 0}))
    example.start("BC")

    example.propose("B", "x")

    example.wait_for_output("BC", "link 1 = 'x'")
    assert "could not send to A" in example.console("B")


@pytest.mark.usefixtures("unforked")
def test_timers_ignore_the_time_of_day(example: ExampleCopy) -> None:
    """Guards against defect 9: the periodic Sync messages continue with a frozen wall clock."""
    example.edit("server.py", "import argparse", "import argparse, time\ntime.time = lambda: 0.0")

    example.start("A", "--verbose")

    example.wait(lambda: example.console("A").count("Sync") >= 2)


@pytest.mark.usefixtures("unforked")
def test_it_uses_only_what_windows_has(example: ExampleCopy) -> None:
    """Windows is emulated: no fcntl, no fsync of a directory, and a fake msvcrt."""
    windows = """
import argparse, os, sys, types
import msgspec, twisted.internet.reactor
sys.platform, sys.modules["fcntl"] = "win32", None
sys.modules["msvcrt"] = types.SimpleNamespace(LK_NBLCK=2, locking=lambda *_: print("locked"))
real_open = os.open
os.open = lambda path, *rest: 1 / 0 if os.path.isdir(path) else real_open(path, *rest)
"""
    example.edit("server.py", "import argparse", windows)
    example.start("AB")

    example.propose("A", "x")

    example.wait_for_output("AB", "link 1 = 'x'")
    example.wait_for_output("AB", "locked")
