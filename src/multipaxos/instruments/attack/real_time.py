"""
Runs the nodes under test as Jepsen's Maelstrom does: concurrently, on real clocks, without a disk.

This module is for programs that do not support lockstep.
"""

import threading
import time
from queue import Empty, SimpleQueue

from typing_extensions import override

from multipaxos.instruments.attack.cluster import Checker, Cluster, Node, init_line, initialize
from multipaxos.instruments.attack.process import NodeProcess, Program
from multipaxos.instruments.attack.protocol import STUCK, Message, Violation
from multipaxos.instruments.attack.steps import Event, Setup

POLL_SECONDS = 0.002
BACKLOG_MAX = 50_000
"""A node is reported for flooding if this many output lines are waiting to be handled."""


class RealTimeCluster(Cluster):
    """Lets the simulator's time follow the wall clock. A thread per node reads what it prints."""

    is_lockstep = False

    def __init__(self, program: Program, setup: Setup, checker: Checker) -> None:
        super().__init__(program, setup, checker, collects_logs=True)
        self._output_queue: SimpleQueue[tuple[Node, Message | Violation]] = SimpleQueue()
        self._readers: dict[Node, threading.Thread] = {}
        self._started_at = 0.0

    @override
    def start(self) -> None:
        for node in self.nodes.values():
            node.process = self.program.start()
        for node in self.nodes.values():
            assert node.process is not None
            line = init_line(node.name, self.setup.names)
            # _services are Maelstrom's built-in services, such as lin-kv.
            *early_outputs, _init_ok = initialize(node.process, line, self._services)
            for message in early_outputs:
                self._output_queue.put((node, message))
            reader = threading.Thread(target=self._read, args=(node, node.process), daemon=True)
            self._readers[node] = reader
            reader.start()
        self._started_at = time.monotonic()

    @override
    def _stop(self, node: Node) -> None:
        process = node.process
        node.process = None
        if process is not None:
            process.kill()
            if node in self._readers:
                self._readers[node].join()
            self.program.end(process)

    @override
    def advance(self, limit: float) -> bool:
        try:
            printed = self._output_queue.get(timeout=POLL_SECONDS)
        except Empty:
            printed = None
        self.time.run_until(min(limit, time.monotonic() - self._started_at))
        if printed is not None:
            node, output = printed
            if node.process is not None:  # Otherwise the node has crashed since.
                if isinstance(output, Violation):
                    raise output
                self._collect_log(node)
                self._handle_output(node, output)
        return self.time.now < limit

    @override
    def record_fault(self, event: Event) -> None:
        self.events.append(event)
        if event.node:
            process = self.nodes[event.node].process
            assert process is not None
            process.freeze(frozen=event.kind == "pause")

    @override
    def _send_to_process(self, node: Node, message: Message) -> None:
        assert node.process is not None
        # *awaited* says what the process has failed to do if it hangs.
        node.process.write(message, awaited="read its input")
        node.process.awaited = None

    def _read(self, node: Node, process: NodeProcess) -> None:
        try:
            while self._output_queue.qsize() < BACKLOG_MAX:
                self._output_queue.put((node, process.read()))
            violation = process.violation(STUCK, "floods its output")
        except Violation as error:
            violation = error
        self._output_queue.put((node, violation))
