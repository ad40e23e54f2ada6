"""
Gives Patroni's test suite a DCS: three multipaxos servers that it can start, suspend and query.

The scenarios run between zero and five Patronis. So in the embedded set-up, the first three each
take over one server and its state while they run. Otherwise the server is a standalone process.
"""

import os
import shutil
import signal
import subprocess
import sys
import threading
import time
from contextlib import suppress
from pathlib import Path
from typing import Any

import yaml

import multipaxos
from multipaxos.instruments.cli.server_harness import ServerHarness

UIDS = "ABC"
PORT = int(os.environ["SUITE_PORT"])
ADDRESSES = {uid: f"127.0.0.1:{PORT + index}" for index, uid in enumerate(UIDS)}
DOWN_SECONDS = 2
SUSPENDS_ALL = "dcs_failsafe_mode"
"""This behave feature suspends the servers but not the Patronis, so it cannot use embedding."""


class Servers(ServerHarness):
    """
    Three servers, whose master is killed at intervals.

    A server is either in *processes*, or embedded in the Patroni process that *hosts* has for it.
    """

    def __init__(self, directory: Path, log: Any) -> None:
        super().__init__()
        self.directory = directory
        self.log = log
        self.config = directory / "cluster.toml"
        self.config.write_text(
            'cluster = "main"\n'
            + "".join(
                f'[servers.{uid}]\npeer = "127.0.0.1:{PORT + 3 + index}"\nclient = "{address}"\n'
                for index, (uid, address) in enumerate(ADDRESSES.items())
            )
        )
        for uid in UIDS:
            self._start(uid)
        self.hosts: dict[str, subprocess.Popen[bytes]] = {}
        self.kills = {"external": 0, "embedded": 0}
        self.is_suspended = False
        self.lock = threading.Lock()
        self.store = multipaxos.connect(self.config, timeout_seconds=60)
        self.store.size()
        self._ended = threading.Event()
        threading.Thread(target=self._kill_masters, daemon=True).start()
        threading.Thread(target=self._replace_exited_hosts, daemon=True).start()

    def hand_to(self, uid: str, start_patroni: Any) -> subprocess.Popen[bytes]:
        """Stop the process of server *uid*, and start the Patroni that runs it from now on."""
        with self.lock:
            if (process := self.processes.pop(uid, None)) is not None:
                process.terminate()
            self.hosts[uid] = start_patroni()
            return self.hosts[uid]

    def suspend(self, *, is_suspended: bool) -> None:
        """Suspend or resume all processes."""
        with self.lock:
            self.is_suspended = is_suspended
            for process in self.processes.values():
                if is_suspended:
                    process.pause()
                else:
                    process.resume()

    def end(self) -> None:
        """Kill all processes, and print how often a master was killed."""
        self._ended.set()
        with self.lock:
            self.kill(*self.processes)
        print(f"Masters killed: {self.kills}", file=sys.__stdout__)

    def _start(self, uid: str) -> None:
        files = ["--config", str(self.config), "--state-dir", str(self.directory)]
        self.spawn(
            uid,
            [*files, "--elect-master", "--quiet"],
            on_line=lambda line: print(line, file=self.log, flush=True),
        )

    def _replace_exited_hosts(self) -> None:
        while not self._ended.wait(0.1):
            with self.lock:
                for uid in [uid for uid, host in self.hosts.items() if host.poll() is not None]:
                    del self.hosts[uid]
                    self._start(uid)

    def _kill_masters(self) -> None:
        interval = float(os.environ["SUITE_KILL_SECONDS"])
        due = time.monotonic() + interval
        while not self._ended.wait(0.5):
            # While another server is down, a kill would take away the majority.
            if time.monotonic() >= due and (uid := self._agreed_master()):
                due = time.monotonic() + interval
                with self.lock:
                    if not (self.is_suspended or self._ended.is_set()):
                        self._kill(uid)

    def _agreed_master(self) -> str | None:
        """Return the master, if all servers answer and agree on one."""
        masters = set()
        with suppress(multipaxos.ClientError):
            for address in ADDRESSES.values():
                with multipaxos.connect(address, timeout_seconds=1) as store:
                    masters.add(store.status()["master"])
            return masters.pop() if len(masters) == 1 else None
        return None

    def _kill(self, uid: str) -> None:
        kind = "embedded" if uid in self.hosts else "external"
        self.kills[kind] += 1
        print(time.strftime("%X"), "killing the", kind, "master", uid, file=self.log, flush=True)
        if uid in self.hosts:
            self.hosts[uid].send_signal(signal.SIGUSR2)
        else:
            self.kill(uid)
            time.sleep(DOWN_SECONDS)
            self._start(uid)


def add_to(store_controller: type, patroni_controller: Any) -> type:
    """Return our subclass of *store_controller*, and configure each Patroni for multipaxos."""
    start_patroni = patroni_controller._start  # noqa: SLF001 - the suite has no hook

    def start_with_section(self: Any) -> Any:
        servers = self._context.dcs_ctl.servers
        uid = dict(zip("012", UIDS, strict=True)).get(self._name[-1])
        host = servers.hosts.get(uid)
        section = {"config": str(servers.config)}
        embeds = False
        if os.environ["SUITE_EMBEDDED"] and not self._output_dir.endswith(SUSPENDS_ALL):
            embeds = uid is not None and (host is None or host.poll() is not None)
        if embeds:
            section |= {"server": uid, "data_dir": str(servers.directory)}
        path = Path(self._config)
        path.write_text(yaml.safe_dump({**self.read_config(), "multipaxos": section}))
        return servers.hand_to(uid, lambda: start_patroni(self)) if embeds else start_patroni(self)

    patroni_controller._start = start_with_section  # noqa: SLF001

    class MultipaxosController(store_controller):
        def start(self, *_: object) -> None:
            log = Path(self._output_dir, "multipaxos.log").open("a")  # noqa: SIM115 - for the whole run
            self.servers = self._handle = Servers(Path(self._work_directory), log)
            # The suite's patronictl has no file of its own.
            path = self.servers.directory / "patronictl.yml"
            path.write_text(yaml.safe_dump({"multipaxos": {"hosts": list(ADDRESSES.values())}}))
            os.environ["PATRONICTL_CONFIG_FILE"] = str(path)

        _start = start

        def stop(self, *_: object) -> None:
            self.servers.end()
            shutil.rmtree(self._work_directory)

        def start_outage(self) -> None:
            self.servers.suspend(is_suspended=True)

        def stop_outage(self) -> None:
            self.servers.suspend(is_suspended=False)

        def query(self, key: str, scope: str = "batman", group: int | None = None) -> str | None:
            return self.servers.store.get(self.path(key, scope, group))

        def cleanup_service_tree(self) -> None:
            self.servers.store.delete_prefix(self.path(scope=""))

    return MultipaxosController
