"""Hypothesis strategies for all messages and stored state, over their documented ranges."""

from collections.abc import Callable
from typing import Annotated, Any, TypeVar, get_args, get_origin

from hypothesis import strategies as st

from composable_paxos import (
    LOWEST,
    Accept,
    Accepted,
    AcceptorState,
    Nack,
    Prepare,
    Promise,
    ProposalID,
)
from multipaxos.chain.links import (
    DecidedLink,
    DurableState,
    Founding,
    Link,
    NewMaster,
    Nothing,
    RequestID,
    Session,
    Snapshot,
    Update,
    Updates,
)
from multipaxos.chain.message_fields import field_types, without_none
from multipaxos.chain.messages import (
    Answered,
    Envelope,
    IAmAt,
    Sync,
    WhereAreYou,
    snake_name,
)
from multipaxos.composition import MESSAGES
from multipaxos.machines.charter import Charter, Member, Rules
from multipaxos.machines.maps import Map
from multipaxos.machines.state_machine import Failure
from multipaxos.speed.pipelining import AcceptEarly

LETTERS = "ABCXYZabcxyz0189"

T = TypeVar("T")


def names(length_max: int, punctuation: str) -> st.SearchStrategy[str]:
    """Return names of 1 to *length_max* letters, digits and *punctuation*."""
    return st.text(alphabet=LETTERS + punctuation, min_size=1, max_size=length_max)


def tuples_of(
    elements: st.SearchStrategy[T], length_max: int, unique_by: Callable[[T], object] | None = None
) -> st.SearchStrategy[tuple[T, ...]]:
    """Return tuples of *elements*, optionally unique by the key function *unique_by*."""
    if unique_by is None:
        return st.lists(elements, max_size=length_max).map(tuple)
    return st.lists(elements, max_size=length_max, unique_by=unique_by).map(tuple)


uids = names(16, "_-")
cluster_names = names(32, "_-.")
client_ids = names(40, "_-.:")
labels = names(32, "_-.:")
incarnation_ids = st.text("0123456789abcdef", min_size=1, max_size=16)
protocol_versions = st.integers(0, 999)
integers = st.integers(0, 2**53 - 1)
# Every character that UTF-8 can encode. Without an explicit alphabet, Hypothesis would find the
# same set by encoding each character, which takes seconds, and much longer under coverage.
strings = st.text(alphabet=st.characters(exclude_categories=["Cs"]), max_size=50)
scalars = st.none() | st.booleans() | st.integers(-(2**63), 2**63 - 1) | strings
results = st.recursive(
    scalars | st.builds(Failure, strings),
    lambda inner: st.lists(inner, max_size=3).map(tuple),
    max_leaves=5,
)
machine_states = st.recursive(
    scalars,
    lambda inner: (
        st.lists(inner, max_size=3).map(tuple)
        | st.dictionaries(strings, inner, max_size=3).map(Map)
    ),
    max_leaves=5,
)
lease_durations = st.floats(min_value=0, max_value=3600, exclude_min=True)

proposal_ids = st.builds(ProposalID, st.integers(1, 10**9), uids)
request_ids = st.builds(RequestID, client_ids, integers)
updates = st.builds(
    Update,
    request_id=request_ids,
    command=st.lists(strings, min_size=1, max_size=4).map(tuple),
    since=integers,
)
founders = tuples_of(st.tuples(uids, labels), 9, unique_by=lambda founder: founder[0])
rules = st.builds(Rules, sessions_max=st.integers(1, 10**9), machine_version=st.integers(1, 10**9))
foundings = st.builds(
    Founding,
    chain_id=labels,
    machine_kind=labels,
    founders=founders,
    rules=st.none() | rules,
)
new_masters = st.builds(NewMaster, uid=uids, lease_seconds=lease_durations, bid=labels)
links = (
    foundings | st.builds(Updates, updates=tuples_of(updates, 4)) | new_masters | st.builds(Nothing)
)

members = st.builds(
    Member,
    uid=uids,
    birth=st.just("") | incarnation_ids,
    peer=strings,
    client=strings,
    replaces=st.just("") | uids,
)
charters = st.builds(
    Charter,
    members=tuples_of(members, 9, unique_by=lambda member: member.uid).filter(
        lambda candidates: any(member.birth for member in candidates)
    ),
    rules=rules,
    since=integers,
)
digests = st.integers(0, 2**32 - 1)
snapshots = st.builds(
    Snapshot,
    value=machine_states,
    sessions=st.dictionaries(
        client_ids, st.builds(Session, sequence=integers, link=integers, result=results), max_size=4
    ),
    forgotten_before=integers,
    master=st.none() | new_masters,
    charter=st.none() | charters,
    digest=digests,
)


@st.composite
def acceptor_states(draw: st.DrawFn) -> AcceptorState:
    """Return a reachable acceptor state."""
    promised, accepted = sorted(
        draw(st.tuples(st.just(LOWEST) | proposal_ids, st.just(LOWEST) | proposal_ids)),
        reverse=True,
    )
    value = None if accepted == LOWEST else draw(links)
    return AcceptorState(promised_id=promised, accepted_id=accepted, accepted_value=value)


durable_states = st.builds(
    DurableState,
    birth=labels,
    founders=founders,
    founding=st.none() | foundings,
    instance=integers,
    votes_from=integers,
    acceptor=acceptor_states(),
    snapshot=snapshots,
)


@st.composite
def promises(draw: st.DrawFn) -> Promise:
    """Return the promise of an acceptor that has promised something."""
    state = draw(acceptor_states().filter(lambda state: state.promised_id != LOWEST))
    return Promise(
        acceptor=draw(uids),
        proposal_id=state.promised_id,
        accepted_id=state.accepted_id,
        accepted_value=state.accepted_value,
    )


messages = {
    "prepare": st.builds(Prepare, proposal_id=proposal_ids),
    "promise": promises(),
    "accept": st.builds(Accept, proposal_id=proposal_ids, value=links),
    "accepted": st.builds(
        Accepted, acceptor=uids, proposal_id=proposal_ids, value=st.none() | links
    ),
    "nack": st.builds(
        Nack,
        acceptor=uids,
        proposal_id=proposal_ids,
        promised_id=st.just(LOWEST) | proposal_ids,
    ),
    "sync": st.builds(Sync, votes_from=integers, digest=st.none() | st.tuples(integers, digests)),
    "answered": st.builds(Answered, request_id=request_ids, link=integers, result=results),
    "where_are_you": st.builds(WhereAreYou, birth=incarnation_ids, release=protocol_versions),
    "i_am_at": st.builds(
        IAmAt,
        asked_in=incarnation_ids,  # The requester's incarnation.
        birth=incarnation_ids,
        newborn=st.booleans(),
        may_have_voted_on=integers,
        founders=founders,
        founding=st.none() | foundings,
        release=protocol_versions,
        heard=st.none() | st.tuples(integers, proposal_ids),
        clock=st.none() | st.floats(min_value=0, max_value=2**40),
        voters=st.sampled_from([(), ("A", "B")]),
    ),
}


def values_for_type(hint: Any) -> st.SearchStrategy[Any]:
    """Return values for a message's field of the type *hint*."""
    origin = get_origin(hint)
    items = get_args(hint)
    if origin is Annotated:
        return values_for_type(items[0])
    if origin is tuple and items[-1] is Ellipsis:
        return st.lists(values_for_type(items[0]), min_size=1, max_size=4).map(tuple)
    if origin is tuple:
        return st.tuples(*map(values_for_type, items))
    if without_none(hint) is not None:
        return st.none() | values_for_type(without_none(hint))
    strategies_by_type: dict[Any, st.SearchStrategy[Any]] = {
        bool: st.booleans(),
        int: integers,
        float: lease_durations,
        str: strings,
        ProposalID: proposal_ids,
        RequestID: request_ids,
        Update: updates,
        Link: links,
        Founding: foundings,
        Snapshot: snapshots,
        DecidedLink: st.builds(DecidedLink, number=integers, link=links),
    }
    return strategies_by_type[hint]


messages["accept_early"] = st.builds(
    AcceptEarly,
    link=integers,
    after=labels,  # The tag (unique id) of the previous link.
    value=new_masters | st.builds(Updates, updates=tuples_of(updates, 4), tag=labels),
    members_since=integers,
)
messages |= {
    snake_name(kind): st.builds(
        kind, **{f: values_for_type(hint) for f, hint in field_types(kind).items()}
    )
    for kind in MESSAGES.values()
    if snake_name(kind) not in messages
}
"""A strategy for each message type, by its name in the wire format."""


def envelopes(type_: str | None = None) -> st.SearchStrategy[Envelope]:
    """Return envelopes with messages of *type_*, or of all types."""
    return st.builds(
        Envelope,
        cluster=cluster_names,
        chain_id=st.just("") | labels,
        instance=integers,
        sender=uids,
        receiver=uids,
        message=st.one_of(*messages.values()) if type_ is None else messages[type_],
    )
