"""Size limits: no update, batch or read result may outgrow a message between servers."""

from typing import Any

import pytest
from tests.chain.support import ManualReplica, make_request_id
from tests.strategies.support import cluster_with_master, other_uids, result_of

from multipaxos.chain.links import (
    LINK_BYTES_MAX,
    UPDATE_OVERHEAD_BYTES_MAX,
    Refused,
    RequestID,
    Update,
    Updates,
)
from multipaxos.chain.message_fields import CLIENT_LENGTH_MAX, INTEGER_MAX
from multipaxos.chain.messages import Forward
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.composition import compose
from multipaxos.machines.texts.sizes import COMMAND_BYTES_MAX
from multipaxos.runtime.codec import encode_link
from multipaxos.runtime.peers.frames import MESSAGE_BYTES_MAX

TINY_LINK_BYTES = 2000
TOO_LARGE = Refused(reason=f"the request is too large: the limit is {TINY_LINK_BYTES} bytes")


@pytest.fixture(autouse=True)
def tiny_links(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(BaseReplicatedValue, "link_bytes_max", TINY_LINK_BYTES)


def test_the_size_limits_are_consistent() -> None:
    """A command must fit in a link, and a link in a message."""
    longest = RequestID("c" * CLIENT_LENGTH_MAX, INTEGER_MAX)
    # `since` is a link number, and `passed` is the time since the previous link.
    update = Update(request_id=longest, command=("",), since=INTEGER_MAX)

    assert (
        len(encode_link(Updates(updates=(update,), passed=INTEGER_MAX)))
        <= UPDATE_OVERHEAD_BYTES_MAX
    )
    assert COMMAND_BYTES_MAX + 2**20 <= LINK_BYTES_MAX <= MESSAGE_BYTES_MAX - 2**20


@pytest.mark.no_coverage
@pytest.mark.parametrize(
    "arguments",
    [("x" * TINY_LINK_BYTES,), ("\0" * 400,), ("€" * 700,), ("",) * 700],
    ids=["long", "escapes", "wide", "many words"],
)
@pytest.mark.parametrize("at_master", [True, False])
def test_a_request_that_fits_no_link_is_refused(
    arguments: tuple[str, ...], at_master: bool
) -> None:
    cluster, master = cluster_with_master()
    uid = master if at_master else other_uids(cluster, master)[0]

    refused = cluster.submit(uid, ("MSET", "k", *arguments))
    fitting = cluster.submit(uid, ("SET", "v"))
    cluster.run_for(1.0)

    assert refused.outcome == TOO_LARGE
    assert result_of(fitting) is True


def test_a_forwarded_update_that_fits_no_link_is_not_proposed() -> None:
    """A follower of an earlier release forwards updates without checking their size."""
    # "resolution" is the mixin that drives Paxos rounds to a decision.
    server = ManualReplica(compose(("resolution",)))
    server.start()

    server.receive(
        Forward(
            updates=(
                Update(request_id=make_request_id(), command=("x" * TINY_LINK_BYTES,), since=1),
            )
        )
    )

    assert server.replica.paxos.wish is None


def test_a_batch_fits_a_link() -> None:
    server = ManualReplica(compose(("batching", "resolution")))
    server.start()

    server.replica.propose_updates(
        [(make_request_id(1, f"c{n}"), ("SET", "\0" * 60), None) for n in range(9)]
    )

    link: Any = server.replica.paxos.wish
    assert len(link.updates) > 1
    assert len(encode_link(link)) <= TINY_LINK_BYTES


@pytest.mark.parametrize("count, is_local", [(1, True), (3, False)])
def test_a_forwarded_read_whose_result_fits_no_message_takes_a_link(
    count: int, is_local: bool
) -> None:
    """The follower computes the result itself when it applies the link."""
    cluster, master = cluster_with_master()
    cluster.submit(master, ("SET", "k", "x" * 1000))
    cluster.run_for(0.1)

    call = cluster.submit(other_uids(cluster, master)[0], ("MGET", *"k" * count))
    cluster.run_for(0.3)

    assert result_of(call) == ("x" * 1000,) * count
    assert cluster.was_read_locally(call) == is_local
