"""What the parts of a client's connection may know of that connection."""

from typing import Protocol

from multipaxos.front_end.back_end import BackEndSession
from multipaxos.front_end.port.channels import Subscriber
from multipaxos.front_end.port.context import PortContext
from multipaxos.front_end.port.dispatch import Dispatcher
from multipaxos.front_end.port.output import Output
from multipaxos.front_end.port.submitter import RequestSubmitter
from multipaxos.front_end.request_input import RequestInput
from multipaxos.loop.reactor import TcpTransport


class ServedClient(Protocol):
    """A ClientConnection. A login at a proxy replaces some of its attributes, so keep none."""

    port: PortContext
    tcp: TcpTransport
    request_input: RequestInput
    output: Output
    session: BackEndSession
    submitter: RequestSubmitter
    dispatcher: Dispatcher
    subscriber: Subscriber
    is_closing: bool

    @property
    def can_serve_next(self) -> bool:
        """Whether the next request may be served."""

    def abort(self) -> None:
        """Close now."""
