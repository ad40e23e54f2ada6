"""The rules that an acceptor votes by, and by which it refuses."""

from multipaxos.instruments.invariants.names import (
    ACCEPTED_WITHIN_PROMISE,
    APPLIED_ONCE,
    ONE_READER,
    ONE_VALUE_PER_NUMBER,
    PROMISE_KEPT,
    SAVED_BEFORE_SENT,
)
from multipaxos.instruments.lab.explain.rules import Rule

_ACCEPTOR = "composable_paxos.paxos:Acceptor"
_BASE = "multipaxos.chain.replicated_value:BaseReplicatedValue"

RULES_OF_VOTES = (
    Rule(
        id="promise",
        title="An acceptor promises the highest number it has seen",
        text="Asked for a number above all its promises, an acceptor promises it, reports what it "
        "accepted last, and from then on refuses everything below the number.",
        invariant=PROMISE_KEPT,
        paper="Paxos Made Simple, 2.2, P1a",
        function=f"{_ACCEPTOR}.receive_prepare",
        mark="message.proposal_id < self.state.promised_id",
    ),
    Rule(
        id="accept",
        title="An acceptor accepts unless it has promised higher",
        text="An acceptor accepts a proposal unless it has promised a higher number. To accept a "
        "number is to promise it as well.",
        invariant=ACCEPTED_WITHIN_PROMISE,
        paper="Paxos Made Simple, 2.2, P1a",
        function=f"{_ACCEPTOR}.receive_accept",
        mark="promised_id=message.proposal_id",
    ),
    Rule(
        id="refuse-promised",
        title="A promise is kept: everything lower is refused",
        text="After it has promised a number, an acceptor neither promises nor accepts anything "
        "lower, however late it comes. It says so, to spare the proposer a wait.",
        invariant=PROMISE_KEPT,
        paper="Paxos Made Simple, 2.2, P1a",
        function=f"{_ACCEPTOR}.receive_accept",
        mark="self.nack",
    ),
    Rule(
        id="refuse-lease",
        title="While another's lease runs, its rivals get no vote",
        text="For a full lease from when it learned of the master, a server votes for no other "
        "server's proposals. So no quorum makes another master while the old one still trusts its "
        "lease.",
        invariant=ONE_READER,
        paper="Paxos Made Live, 5.2",
        function="multipaxos.strategies.lease:LeaseRespect.vote_refusal",
        mark="self.respected",
    ),
    Rule(
        id="refuse-number-one",
        title="Number 1 of every link belongs to one master",
        text="The earlier links name at most one master, and every server on this link knows them. "
        "Only that master may use number 1, and nothing can have been accepted below it: so it "
        "may ask for acceptance at once. Anybody else's number 1 is refused.",
        invariant=ONE_VALUE_PER_NUMBER,
        paper="Paxos Made Simple, 2.2: different proposals have different numbers",
        function=f"{_BASE}.vote_refusal",
        mark="MASTERS_NUMBER",
    ),
    Rule(
        id="refuse-votes-from",
        title="No vote on a link where an earlier vote may be forgotten",
        text="A server that lost its memory may have voted on links that it cannot name. It sits "
        "out every link it may have voted on, and votes again from the next one.",
        invariant=PROMISE_KEPT,
        paper="Paxos Made Live, 5.1",
        function=f"{_BASE}.vote_refusal",
        mark="self.instance < self.votes_from",
    ),
    Rule(
        id="refuse-founders",
        title="Nobody helps to found a chain without everybody",
        text="Link 0 is decided by all servers that found the chain together. A proposer that "
        "settles for fewer, as older versions do, gets no vote: otherwise two chains could begin.",
        invariant=PROMISE_KEPT,
        function=f"{_BASE}._envelope_refusal",
        mark="Reason.FOUNDERS",
    ),
    Rule(
        id="refuse-no-memory",
        title="A server without memory takes part in nothing",
        text="A missing state is not an empty one: the server may have promised and accepted what "
        "it no longer knows. Until it has asked the others it votes on nothing.",
        invariant=PROMISE_KEPT,
        paper="Paxos Made Live, 5.1",
        function=f"{_BASE}._envelope_refusal",
        mark="self.memoryless",
    ),
    Rule(
        id="refuse-other-chain",
        title="Messages of another chain are refused",
        text="Every message names its chain, identified by its link 0. A server ignores messages "
        "from another chain, and tells the sender which one it keeps.",
        invariant=APPLIED_ONCE,
        function=f"{_BASE}._envelope_refusal",
        mark="is_same = theirs",
    ),
    Rule(
        id="refuse-no-strategy",
        title="A strategy may have messages of its own",
        text="Such a message goes to the method of its name. A server that lacks the strategy "
        "ignores it, and counts that.",
        function=f"{_BASE}.receive_of_chain",
        mark="snake_name",
    ),
    Rule(
        id="refuse-other-founding",
        title="A chain that began differently is not adopted",
        text="A server that knows link 0 of its chain accepts no state or links based on another "
        "link 0.",
        invariant=APPLIED_ONCE,
        function="multipaxos.strategies.sync:Synchronization.receive_catch_up",
        mark="self.founding not in",
    ),
    Rule(
        id="refuse-too-far",
        title="A jump must be plausible",
        text="A catch-up that skips more links than any cluster could have decided is a forgery "
        "or an accident, and is refused.",
        function="multipaxos.strategies.sync:Synchronization.receive_catch_up",
        mark="instance_jump_max",
    ),
    Rule(
        id="refuse-behind",
        title="Nobody votes on a closed link",
        text="A server that has learned a link has moved on, and keeps no votes for the old one. "
        "It does not vote there again; a server that asks is behind, and is told what it missed.",
        invariant=APPLIED_ONCE,
        paper="Paxos Made Simple, 3",
        function=f"{_BASE}.receive_from_behind",
        mark="Reason.BEHIND",
    ),
    Rule(
        id="refuse-ahead",
        title="Links are worked on one after the other",
        text="A server that has not learned the previous link casts no vote on a later one: it may "
        "not know who its master is. It keeps the message for a while and asks for what it missed.",
        invariant=APPLIED_ONCE,
        paper="Paxos Made Simple, 3",
        function=f"{_BASE}.receive_from_ahead",
        mark="Reason.AHEAD",
    ),
    Rule(
        id="save-before-send",
        title="Save, then send",
        text="What a server says about its votes must survive a crash. So an event's new state is "
        "made durable before the messages that reveal it leave, and a server that cannot save "
        "stops.",
        invariant=SAVED_BEFORE_SENT,
        paper="Paxos Made Simple, 2.5: stable storage",
        function="multipaxos.chain.position:ChainPosition.take_save",
        mark="self.saved",
    ),
    Rule(
        id="early-send",
        title="A request to accept need not wait for its proposer's own save",
        text="An Accept says what its proposer wants, not what it has accepted. If its number "
        "can stand for no other value in a later life, it may leave while the save is still under "
        "way (group commit). Promises and acceptances never may.",
        invariant=SAVED_BEFORE_SENT,
        function="multipaxos.speed.group_commit:GroupCommit.may_overtake_save",
        mark="isinstance(message, Accept)",
    ),
)
