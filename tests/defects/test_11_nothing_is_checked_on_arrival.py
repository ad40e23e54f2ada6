"""
Defect 11 of the original: a sender was identified by its port, and no message was validated.

Here, even without authentication, each envelope names its cluster and chain, the sender must match
the address, and numbers must be in range.
"""

from collections.abc import Callable, Sequence
from dataclasses import replace

import pytest
from tests.defects.support import RecordingCluster

from composable_paxos import Accept, Accepted, Nack, Prepare, Promise, ProposalID
from multipaxos.chain.links import Founding, Nothing, Snapshot
from multipaxos.chain.messages import CURRENT_RELEASE, CatchUp, Envelope, OtherChain, Sync
from multipaxos.chain.settings import Settings
from multipaxos.configuration.config import built_in_config
from multipaxos.instruments.simulation.servers.assembly import CLUSTER, FOUNDED_CHAIN
from multipaxos.machines.charter import Rules
from multipaxos.runtime.codec import encode_envelope
from multipaxos.runtime.peers.messenger import PeerMessenger
from multipaxos.runtime.peers.receiving import DropReason

CONFIG = built_in_config(3, cluster=CLUSTER)
ADDRESS = {uid: (server.peer.host, server.peer.port) for uid, server in CONFIG.servers.items()}
BOOTSTRAP_LINK = Founding(
    chain_id=FOUNDED_CHAIN,
    machine_kind="register",
    founders=tuple((uid, f"birth-of-{uid}") for uid in "ABC"),
    rules=Rules(
        sessions_max=Settings().sessions_max, machine_version=CURRENT_RELEASE, quota_mib=2048
    ),
)
SYNC_ENVELOPE = Envelope(
    cluster=CLUSTER,
    chain_id=FOUNDED_CHAIN,
    instance=1,  # The link number.
    sender="A",
    receiver="B",
    message=Sync(votes_from=0),  # The sender may vote from link 0 on.
)


def messenger(
    uid: str, on_envelopes: Callable[[Sequence[Envelope]], None], refused: list[str] | None = None
) -> PeerMessenger:
    """Return the messenger of *uid*, which knows the others' addresses and has no socket."""
    reasons = [] if refused is None else refused
    return PeerMessenger(
        CONFIG,
        uid,
        lambda *envelopes: on_envelopes(envelopes),
        lambda reason, _: reasons.append(reason),
        position=lambda: (FOUNDED_CHAIN, 1),
    )


def test_a_message_from_a_known_sender_and_address_is_delivered() -> None:
    delivered: list[Envelope] = []

    messenger("B", delivered.extend).receive([(encode_envelope(SYNC_ENVELOPE), ADDRESS["A"])])

    assert delivered == [SYNC_ENVELOPE]


@pytest.mark.parametrize(
    "envelope, address, refusal",
    [
        (replace(SYNC_ENVELOPE, cluster="another"), ADDRESS["A"], DropReason.OTHER_CLUSTER),
        (replace(SYNC_ENVELOPE, receiver="C"), ADDRESS["A"], DropReason.OTHER_RECEIVER),
        (replace(SYNC_ENVELOPE, sender="D"), ADDRESS["A"], DropReason.UNKNOWN_SENDER),
        (replace(SYNC_ENVELOPE, sender="B"), ADDRESS["B"], DropReason.UNKNOWN_SENDER),
        (SYNC_ENVELOPE, ADDRESS["C"], DropReason.WRONG_ADDRESS),
        (SYNC_ENVELOPE, ("127.0.0.1", 49152), DropReason.WRONG_ADDRESS),
        (SYNC_ENVELOPE, ("10.9.8.7", ADDRESS["A"][1]), DropReason.WRONG_ADDRESS),
        *(
            (replace(SYNC_ENVELOPE, message=message), ADDRESS["A"], DropReason.SENDER_MISMATCH)
            for message in (
                Prepare(proposal_id=ProposalID(2, "C")),
                Accept(proposal_id=ProposalID(2, "C"), value=Nothing()),
                Promise(
                    acceptor="C",
                    proposal_id=ProposalID(2, "B"),
                    accepted_id=ProposalID(0, ""),
                    accepted_value=None,
                ),
                Accepted(acceptor="C", proposal_id=ProposalID(2, "B"), value=Nothing()),
                Nack(acceptor="C", proposal_id=ProposalID(2, "B"), promised_id=ProposalID(3, "C")),
            )
        ),
    ],
)
def test_a_message_with_the_wrong_cluster_receiver_or_sender_is_refused(
    envelope: Envelope, address: tuple[str, int], refusal: DropReason
) -> None:
    delivered: list[Envelope] = []
    reasons: list[str] = []
    receiver = messenger("B", delivered.extend, reasons)

    receiver.receive([(encode_envelope(envelope), address)])

    assert delivered == []
    assert receiver.refused == {refusal: 1}
    assert len(reasons) == 1


@pytest.mark.parametrize(
    "written, forged",
    [
        (b'"link":1', b'"link":9007199254740992'),
        (b'"link":1', b'"link":-1'),
        (b'"proposal":[2,"A"]', b'"proposal":[1000000001,"A"]'),
        (b'"proposal":[2,"A"]', b'"proposal":[0,"A"]'),
        (b'"proposal":[2,"A"]', b'"proposal":[2,""]'),
        (b'"proposal":[2,"A"]', b'"proposal":null'),
    ],
)
def test_a_message_with_an_out_of_range_number_is_malformed(written: bytes, forged: bytes) -> None:
    """A datagram must not be able to exhaust a server's link numbers or proposal numbers."""
    prepare = replace(SYNC_ENVELOPE, message=Prepare(proposal_id=ProposalID(2, "A")))
    datagram = encode_envelope(prepare)
    delivered: list[Envelope] = []
    receiver = messenger("B", delivered.extend)

    receiver.receive([(datagram.replace(written, forged), ADDRESS["A"])])

    assert written in datagram
    assert delivered == []
    assert receiver.refused == {DropReason.MALFORMED: 1}


@pytest.mark.parametrize("forger", [("127.0.0.1", 49152), ADDRESS["C"]], ids=["stray", "spoofed"])
def test_a_forged_catch_up_moves_no_server(forger: tuple[str, int]) -> None:
    """In the original, one such datagram moved two servers to instance 999999999999."""
    cluster = RecordingCluster()
    cluster.start()
    cluster.write("A", "x")
    cluster.run_for(1)
    forged = replace(
        SYNC_ENVELOPE,
        instance=999_999_999_999,
        sender="C",
        message=CatchUp(founding=BOOTSTRAP_LINK, snapshot=Snapshot(value="forged")),
    )
    state = cluster.servers["A"].disk.state
    assert state is not None
    assert state.founding == BOOTSTRAP_LINK

    for uid in "AB":
        driver = cluster.servers[uid].driver
        assert driver is not None
        delivered: list[Envelope] = []
        messenger(uid, delivered.extend).receive(
            [(encode_envelope(replace(forged, receiver=uid)), forger)]
        )
        driver.receive(*delivered)
    cluster.run_for(60)

    assert {cluster.link_in_progress(uid) for uid in cluster.uids} == {2}
    assert {cluster.value_on_disk(uid) for uid in cluster.uids} == {"x"}
    cluster.write("B", "y")


def test_a_message_of_another_chain_is_refused() -> None:
    cluster = RecordingCluster(manual=True)  # Only the test delivers messages.
    cluster.start()
    before = cluster.servers["B"].disk.state

    cluster.deliver_forged(
        "A->B", Prepare(proposal_id=ProposalID(2, "A")), instance=1, chain="another-chain"
    )
    cluster.deliver_forged(
        "A->B",
        CatchUp(founding=BOOTSTRAP_LINK, snapshot=Snapshot(value="foreign")),
        instance=7,
        chain="another-chain",
    )

    assert cluster.servers["B"].disk.state == before
    assert cluster.sent(Promise, by="B") == []
    assert cluster.sent(OtherChain, by="B") != []
    assert cluster.refusals("B") == [
        "refused Prepare 2.A: it is for chain another-chain, this is chain chain-1",
        "refused CatchUp: it is for chain another-chain, this is chain chain-1",
    ]


@pytest.mark.parametrize(
    "founding",
    [replace(BOOTSTRAP_LINK, chain_id="another"), replace(BOOTSTRAP_LINK, machine_kind="another")],
    ids=["chain", "machine"],
)
def test_a_catch_up_with_another_first_link_is_refused(founding: Founding) -> None:
    cluster = RecordingCluster(manual=True)
    cluster.start()
    before = cluster.servers["B"].disk.state

    cluster.deliver_forged(
        "A->B", CatchUp(founding=founding, snapshot=Snapshot(value="foreign")), instance=7
    )

    assert cluster.servers["B"].up
    assert cluster.servers["B"].disk.state == before
    assert cluster.refusals("B") == ["refused CatchUp: it reports a different link 0"]
