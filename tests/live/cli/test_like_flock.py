"""
``multipaxos lock -- COMMAND`` behaves like COMMAND, with ``flock`` as the oracle.

Each scenario is a shell script in which ``"$@"`` expands to a command's wrapper: nothing ("bare"),
flock, or our lock. It runs under a shell with job control at a terminal, and as cron would run it.
"""

import fcntl
import os
import pty
import re
import select
import shutil
import signal
import subprocess
import sys
import termios
import time
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import pytest
from harness.live.cluster import WAIT_SECONDS_MAX
from tests.live.cli.test_lock_command import config_path, store

__all__ = ["config_path", "store"]

pytestmark = [
    pytest.mark.live,
    pytest.mark.usefixtures("store", "unforked"),
    pytest.mark.skipif(sys.platform != "linux", reason="needs /proc"),
    pytest.mark.skipif(not shutil.which("flock"), reason="needs flock: install util-linux"),
]

TERMINAL = "terminal"
CRON = "cron"
CTRL_C = "\x03"
CTRL_Z = "\x1a"
WRAPPER_EXPORTING_PID = """sh -c 'export TOP=$$; exec "$@"' top "$@" """
"""Like ``"$@"``, but exports the process id of the wrapper as TOP."""
PROMPT_COMMAND = """sh -c 'echo "sure?"; read answer < /dev/tty; echo "got $answer"'"""
IDLE_LOOP = "while :; do sleep 0.02; done"
SU = "su -c" if os.geteuid() == 0 else "sh -c"
FG = "{ fg || fg; } > /dev/null"
"""On a busy machine, the watchdog may report a stop only after a quick ``fg``."""
PROGRAM = """
import gc
gc.disable()
from multipaxos.cli import main
gc.freeze()
gc.enable()
main()
"""
"""``multipaxos``, without the garbage collection that takes a quarter of its time."""


@dataclass(frozen=True)
class Scenario:
    """
    A *script* whose transcript under our lock must contain *expected_text*.

    *keystrokes* are pairs of the output to wait for and the keys to type then. *like* names the
    wrappers whose transcripts must equal ours: where flock differs from the bare command, only one
    of the two can match.
    """

    script: str
    expected_text: str
    keystrokes: tuple[tuple[str, str], ...] = ()
    like: tuple[str, ...] = ("bare", "flock")
    environments: tuple[str, ...] = (TERMINAL, CRON)


def terminal_scenario(
    script: str, expected_text: str, *keystrokes: tuple[str, str], **options: tuple[str]
) -> Scenario:
    return Scenario(script, expected_text, keystrokes, environments=(TERMINAL,), **options)


# MULTIPAXOS_TOKEN is the lock's fencing token. $SECOND is the same wrapper with another lock.
SCENARIOS = {
    "what the command inherits": Scenario(
        f"""
        umask 027; ulimit -S -n 200; ulimit -S -t 999; cd /usr; trap '' HUP; exec 7< /dev/null
        export ODD="$(printf 'a\\377=\\nb')"
        env --block-signal=USR2 --ignore-signal=TTOU nice {WRAPPER_EXPORTING_PID} \
env --list-signal-handling sh -c '
            umask; pwd; nice; cat /proc/$$/limits; grep SigIgn /proc/$$/status; ls /proc/$$/fd
            env | grep -av "^_=\\|^TOP=\\|^MULTIPAXOS_TOKEN=" | sort; printf "[%s]" "$0" "$@"
            for n in 0 1 2; do test -t $n; echo "terminal $n: $?"; done
            group_session_terminal() {{ cut -d " " -f 5-8 /proc/$1/stat; }}
            test "$(group_session_terminal $$)" = "$(group_session_terminal $TOP)" && exit 42
        ' "$ODD" "" --help
        """,
        "status 42",
    ),
    "closed streams, and a script without #!": Scenario(
        """
        echo 'for n in 0 1 2; do test -e /proc/$$/fd/$n || echo "$0 $1: no $n" >&7; done' > plain
        chmod +x plain; LC_CTYPE=C "$@" ./plain word 7>&1 <&- >&- 2>&-
        """,
        "./plain word: no 2\nstatus 0",
    ),
    "a pipe whose reader leaves": Scenario(
        """echo in | { "$@" sh -c 'cat; exec yes'; echo "writer $?" >&2; } | head -n 1 > got
        cat got""",
        "writer 141\nin\n",
        environments=(CRON,),  # At a terminal, the pager does this.
    ),
    "the command alone is killed": Scenario(
        """ "$@" sh -c 'kill -KILL $$' """, "status 137", like=("flock",)
    ),
    "the whole job is interrupted": Scenario(
        """setsid -w bash -c '"$@" sh -c "kill -INT 0"; echo NEXT' - "$@" 2>&1 | grep -c NEXT""",
        "0\n",
        environments=(CRON,),  # At a terminal, Ctrl+C does this.
    ),
    "the caller's child is terminated": Scenario(
        f"""{WRAPPER_EXPORTING_PID} sh -c 'kill -TERM $TOP; exec sleep 600'""", "Terminated"
    ),
    "a signal to the group arrives once, and SIGALRM reaches the command alone": Scenario(
        f"""setsid -w {WRAPPER_EXPORTING_PID} sh -c '
            trap "echo USR1" USR1; kill -USR1 0
            sleep 600 & trap "kill -KILL $!; wait $! 2> /dev/null; exit \\$?" ALRM
            kill -ALRM $TOP; {IDLE_LOOP}'
        """,
        "USR1\nstatus 137",
        like=("bare",),
    ),
    "Ctrl+C ends the script": terminal_scenario(
        """bash -c '"$@" cat; echo NEXT' script "$@" """,
        "begun\n",
        ("", "begun\n"),
        ("begun", CTRL_C),
    ),
    "Ctrl+Z and fg": terminal_scenario(
        f"""exec 2> /dev/null; "$@" {PROMPT_COMMAND} 2>&1; echo "stopped $?"; {FG}""",
        "stopped 148\ngot yes\nstatus 0",
        ("sure?", CTRL_Z),
        ("stopped 148", "yes\n"),
    ),
    "Ctrl+Z without a shell, as under ssh -t": terminal_scenario(
        f"""set +m; exec "$@" {PROMPT_COMMAND}""", "got yes", ("sure?", f"{CTRL_Z}yes\n")
    ),
    "a job in the background reads, and is killed": terminal_scenario(
        """exec 2> /dev/null
        "$@" cat & wait $!; echo "stopped $?"; kill %1; while kill -0 $!; do sleep 0.02; done""",
        "stopped 149",
    ),
    "the command stops itself, and then handles Ctrl+C": terminal_scenario(
        """ # Under flock the shell would wait for ever.
        case $1 in flock) WAKE='while kill -CONT $$; do sleep 0.02; done 2> /dev/null &';; esac
        JOB='kill -STOP $$; trap "echo saved; exit 5" INT; echo begun; while :; do sleep 0.02; done'
        "$@" sh -c "$WAKE $JOB"; echo "stopped $?"; fg > /dev/null""",
        "stopped 147\nbegun\nsaved\nstatus 5",
        ("begun", CTRL_C),
        like=("bare",),
    ),
    "a prompt behind timeout, a second lock and su": terminal_scenario(
        f""" "$@" timeout --foreground 600 $SECOND sh -c '"$@"; {SU} "echo really?; head -n 1"' \\
            script {PROMPT_COMMAND}""",
        "got yes\nreally?\nindeed\n",
        ("sure?", "yes\n"),
        ("really?", "indeed\n"),
    ),
    "a pager reads the terminal, and so does the command": terminal_scenario(
        f""" "$@" sh -c 'read first; echo "$first"; exec yes' | {{ head -n 1; {PROMPT_COMMAND}; }}
        echo "writer $PIPESTATUS" """,
        "one\nsure?\ngot two\nwriter 141",
        ("", "one\n"),
        ("sure?", "two\n"),
    ),
    "the terminal hangs up": terminal_scenario(
        f"""set +m; exec "$@" sh -c 'trap "exit 9" HUP; echo begun; {IDLE_LOOP}'""",
        "ended with 9",
        ("begun", ""),
        like=("bare",),
    ),
}


def open_terminal() -> tuple[int, int]:
    """Return the two ends of a terminal that shows only what programs write."""
    parent_fd, child_fd = pty.openpty()
    modes = termios.tcgetattr(child_fd)
    modes[1] &= ~termios.OPOST
    modes[3] = modes[3] & ~termios.ECHO | termios.NOFLSH
    termios.tcsetattr(child_fd, termios.TCSANOW, modes)
    return parent_fd, child_fd


def record_transcript(scenario: Scenario, context: str, wrapper: list[str], folder: Path) -> str:
    """Run the script with *wrapper* before its command, and return its output and exit code."""
    parent_fd, child_fd = open_terminal() if context == TERMINAL else os.pipe()
    second_wrapper = " ".join(word.replace("first.lock", "second.lock") for word in wrapper)
    script = f'SECOND="{second_wrapper}"; {scenario.script.rstrip()}\necho "status $?"'
    environment = {"PATH": "/usr/bin:/bin", "HOME": str(folder), "SHELL": "/bin/sh"}

    def set_up_child() -> None:
        for number in signal.valid_signals() - {signal.SIGKILL, signal.SIGSTOP}:
            signal.signal(number, signal.SIG_DFL)
        if context == TERMINAL:
            fcntl.ioctl(0, termios.TIOCSCTTY, 0)

    shell = subprocess.Popen(
        [*(["bash", "-m"] if context == TERMINAL else ["sh"]), "-c", script, "script", *wrapper],
        stdin=child_fd if context == TERMINAL else subprocess.DEVNULL,
        stdout=child_fd,
        stderr=child_fd,
        env=environment | ({"LANG": "C.UTF-8", "TERM": "dumb"} if context == TERMINAL else {}),
        cwd=folder,
        start_new_session=True,
        preexec_fn=set_up_child,  # noqa: PLW1509
    )
    try:
        output = interact(shell, parent_fd, list(scenario.keystrokes))
        return re.sub(r"line \d+: +\d+", "", f"{output}ended with {shell.wait(WAIT_SECONDS_MAX)}")
    finally:
        kill_leftover_processes(folder)
        shell.wait()
        os.close(child_fd)


def interact(
    shell: subprocess.Popen[bytes], parent_fd: int, keystrokes: list[tuple[str, str]]
) -> str:
    """Type the *keystrokes*, and return the output of *shell*. An empty keystroke hangs up."""
    output = ""
    deadline = time.monotonic() + WAIT_SECONDS_MAX
    with open(parent_fd, "rb", buffering=0) as screen:
        while True:
            assert time.monotonic() < deadline, output
            if keystrokes and keystrokes[0][0] in output:
                _, keys = keystrokes.pop(0)
                if not os.write(parent_fd, keys.encode()):
                    return output
            has_ended = shell.poll() is not None
            if select.select([parent_fd], [], [], 0.02)[0]:
                output += screen.read(65_536).decode("latin-1")
            elif has_ended:
                return output


def kill_leftover_processes(folder: Path) -> None:
    """Kill what a script with this home has left running, as a killed flock does its command."""
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            if f"HOME={folder}".encode() in (process / "environ").read_bytes().split(b"\0"):
                os.kill(int(process.name), signal.SIGKILL)


@pytest.mark.sampled(every=7)
@pytest.mark.parametrize(
    "name, context",
    [(name, context) for name, scenario in SCENARIOS.items() for context in scenario.environments],
)
def test_a_command_under_lock_behaves_as_it_does_bare_or_under_flock(
    name: str, context: str, config_path: Path, tmp_path: Path
) -> None:
    scenario = SCENARIOS[name]
    lock = str(tmp_path / "first.lock")
    program = tmp_path / "program.py"
    timeouts = ["--lease=600", "--timeout=600"]
    program.write_text(PROGRAM)
    lock_command = [
        sys.executable,
        str(program),
        "lock",
        lock,
        f"--config={config_path}",
        *timeouts,
        "--",
    ]
    wrappers = {"bare": [], "flock": ["flock", "--close", lock], "us": lock_command}

    transcripts = {
        variant: record_transcript(scenario, context, wrapper, tmp_path)
        for variant, wrapper in wrappers.items()
    }

    assert scenario.expected_text in transcripts["us"]
    for variant in ("bare", "flock"):
        if variant in scenario.like:
            assert transcripts["us"] == transcripts[variant], variant
        else:
            assert transcripts["us"] != transcripts[variant], variant
