"""Defect 21 of the original: one failed send stopped a server's timers permanently."""

from typing import Any

from tests.defects.support import RecordingCluster
from typing_extensions import override

from composable_paxos import Accept, PeerID, ProposalID
from multipaxos.chain.effects import Timer
from multipaxos.chain.links import RequestID, Update, Updates
from multipaxos.chain.messages import Envelope
from multipaxos.configuration.config import built_in_config
from multipaxos.instruments.simulation.servers.assembly import CLUSTER, FOUNDED_CHAIN
from multipaxos.runtime.peers.messenger import PeerMessenger
from multipaxos.runtime.peers.receiving import DropReason

CONFIG = built_in_config(3, cluster=CLUSTER)


def closed_messenger(uid: PeerID) -> PeerMessenger:
    """Return the real peer transport of *uid*, whose socket is closed: every send fails."""
    return PeerMessenger(CONFIG, uid, lambda _: None, lambda *_: None)


class UnpluggedCluster(RecordingCluster):
    """A cluster in which every send fails, in a real messenger, while ``unplugged`` is true."""

    def __init__(self, **arguments: Any) -> None:
        self.messengers = {uid: closed_messenger(uid) for uid in CONFIG.servers}
        self.unplugged = True
        super().__init__(**arguments)

    @override
    def send(self, envelope: Envelope) -> None:
        if self.unplugged:
            self.messengers[envelope.sender].send(envelope)
        else:
            super().send(envelope)


def test_timers_outlive_failed_sends() -> None:
    """In the original, a timer never fired again once its callback had raised an error."""
    cluster = UnpluggedCluster()
    cluster.start()
    call = cluster.submit_write("A", "x")
    cluster.run_for(30.5)

    assert cluster.times_fired("A", Timer.RETRANSMIT, since=0) == 30
    # SYNC is the periodic report of a server's position in the chain.
    assert cluster.times_fired("B", Timer.SYNC, since=0) == 3
    assert cluster.messengers["A"].refused[DropReason.UNREACHABLE] >= 60
    assert call.outcome is None
    cluster.unplugged = False
    cluster.wait_for(call)
    cluster.run_for(0.1)
    assert cluster.value_on_disk("B") == "x"


def test_a_message_that_cannot_be_encoded_is_counted_not_raised() -> None:
    messenger = closed_messenger("A")
    unencodable = Update(request_id=RequestID("c", 1), command=("SET", "\ud800"), since=1)
    envelope = Envelope(
        cluster=CLUSTER,
        chain_id=FOUNDED_CHAIN,  # The id of the simulated cluster's chain.
        instance=1,
        sender="A",
        receiver="B",
        message=Accept(proposal_id=ProposalID(2, "A"), value=Updates(updates=(unencodable,))),
    )

    messenger.send(envelope)

    assert messenger.refused == {DropReason.UNSENDABLE: 1}
