"""What clients asked a simulated cluster, and what they were told."""

from collections.abc import Callable
from dataclasses import dataclass, field

from composable_paxos import PeerID
from multipaxos.chain.links import Chosen, Outcome, RequestID
from multipaxos.instruments.simulation.servers.chains import Chain
from multipaxos.machines.state_machine import Command, Result


@dataclass(kw_only=True, eq=False)
class ClientCall:
    """
    One client's request and its answer. Times are in seconds of true time.

    The client knows that the request is in no link below *since*. *tried* lists the servers it was
    sent to. *outcome*, *returned_at*, *answered_by* and that server's *chain* are None until the
    answer arrives; then *on_return* is called.
    """

    request_id: RequestID
    command: Command
    called_at: float
    on_return: Callable[[], None]
    since: int = 0
    tried: list[PeerID] = field(default_factory=list)
    outcome: Outcome | None = None
    returned_at: float | None = None
    answered_by: PeerID | None = None
    chain: Chain | None = None

    @property
    def answered(self) -> bool:
        """Whether the client was told anything."""
        return self.outcome is not None

    @property
    def result(self) -> Result:
        """The state machine's result; None if there is none or it is unknown."""
        return self.outcome.result if isinstance(self.outcome, Chosen) else None
