"""
A coverage-guided fuzzer for the servers' Redis interface, which can compare replies with Redis.

Each input is a session: the commands that two clients send to an empty cluster. A finding is a
crash, a hang, a failed check, or an undocumented difference from Redis.
"""

import gc
import os
import sys
import time
from collections import Counter
from collections.abc import Sequence
from contextlib import ExitStack
from hashlib import sha256
from pathlib import Path
from random import Random
from types import FunctionType

import atheris
import click
from tools.fuzz import real_redis
from tools.fuzz.servers import FindingError, Servers
from tools.fuzz.session_runner import run_session
from tools.fuzz.sessions import Mutator, Session, shrink

INSTRUMENTED_MODULES = (
    "multipaxos.machines",
    "multipaxos.front_end",
    "multipaxos.runtime.serving",
    "multipaxos.runtime.scripting",
    "multipaxos.proxy",
)
"""The modules whose coverage guides the fuzzer. Coverage of Paxos itself would only add noise."""
SESSION_BYTES_MAX = 2**18
SESSION_SECONDS_MAX = 120
"""A session that takes longer counts as a hang, and ends the run."""


class Fuzzer:
    """Runs sessions, and saves the first finding of each kind in *directory*."""

    def __init__(self, servers: Servers, redis: real_redis.Redis | None, directory: Path) -> None:
        self._servers = servers
        self._redis = redis
        self._directory = directory
        self.counts: Counter[str] = Counter()
        self.kinds: Counter[str] = Counter()
        """How often each kind of finding has come up."""

    def run(self, text: bytes) -> None:
        """Run the session in *text*. Shrink, save and print a new kind of finding."""
        session = Session.parse(text)
        self.counts.update(sessions=1, commands=len(session.steps))
        finding = run_session(session, self._servers, self._redis, self.counts)
        if finding is None:
            return
        self.kinds[finding.kind] += 1
        if self.kinds[finding.kind] == 1:
            session = shrink(
                session, lambda candidate: self._finding_kind(candidate) == finding.kind
            )
            path = self._directory / f"{sha256(finding.kind.encode()).hexdigest()[:8]}.jsonl"
            path.write_bytes(session.text())
            print(f"\nFINDING in {path}: {self._reproduce(session) or finding}\n", flush=True)

    def _reproduce(self, session: Session) -> FindingError | None:
        return run_session(session, self._servers, self._redis, Counter())

    def _finding_kind(self, session: Session) -> str | None:
        finding = self._reproduce(session)
        return finding and finding.kind

    def report(self) -> int:
        """Print the counts, and return the exit code."""
        for what, count in (*self.counts.most_common(), *self.kinds.most_common()):
            print(f"{count:9} {what}")
        print(f"{len(self.kinds)} kinds of findings", flush=True)
        return int(bool(self.kinds))


@click.command(context_settings={"show_default": True})
@click.option("--seconds", type=click.IntRange(min=1), default=600, help="How long to fuzz.")
@click.option("--redis", help="Compare with this program, a redis-server 7.2.")
@click.option("--directory", type=Path, default="build/fuzz", help="For the corpus and findings.")
@click.argument("sessions", type=click.Path(exists=True, path_type=Path), nargs=-1)
def main(*, seconds: int, redis: str | None, directory: Path, sessions: Sequence[Path]) -> None:
    """
    Fuzz three servers and a proxy in virtual time, or only play the SESSIONS in these files.

    The exit code is 1 after any finding. A later run goes on with the corpus of this one.
    """
    corpus = directory / "corpus"
    findings = directory / "findings"
    for folder in (corpus, findings):
        folder.mkdir(parents=True, exist_ok=True)
    with ExitStack() as stack:
        servers = Servers()
        stack.callback(servers.close)
        reference = stack.enter_context(real_redis.running(redis)) if redis else None
        fuzzer = Fuzzer(servers, reference, findings)
        for path in sessions:
            fuzzer.run(path.read_bytes())
        if sessions:
            sys.exit(fuzzer.report())
        _fuzz(fuzzer, corpus, seconds, stack)


def _fuzz(fuzzer: Fuzzer, corpus: Path, seconds: int, stack: ExitStack) -> None:
    def run_input(text: bytes) -> None:
        fuzzer.run(text)
        if time.monotonic() > end:
            # libFuzzer never returns, and would exit without cleaning up.
            stack.close()
            os._exit(fuzzer.report())

    def mutate_bytes(argument: bytes) -> bytes:
        return atheris.Mutate(argument, len(argument) + 16)

    def mutate(text: bytes, size_max: int, seed: int) -> bytes:
        mutator = Mutator(Random(seed), mutate_bytes)
        mutated = mutator.mutate(Session.parse(text)).text()
        return mutated if len(mutated) <= size_max else text

    _instrument()
    end = time.monotonic() + seconds
    options = [
        f"-max_len={SESSION_BYTES_MAX}",
        f"-report_slow_units={SESSION_SECONDS_MAX}",
        "-mutate_depth=1",
        f"-timeout={SESSION_SECONDS_MAX}",
        f"-artifact_prefix={corpus.parent}/findings/",
    ]
    atheris.Setup(["fuzz", *options, str(corpus)], run_input, custom_mutator=mutate)
    atheris.Fuzz()


def _instrument() -> None:
    """Make each function in INSTRUMENTED_MODULES report its branches and comparisons."""
    for function in gc.get_objects():
        if type(function) is not FunctionType:
            continue
        module_name = function.__module__ or ""
        if module_name.startswith(INSTRUMENTED_MODULES):
            atheris.instrument_func(function)


if __name__ == "__main__":
    main()
