"""
The scenario commands that inspect the cluster; the script fails if a claim about it is false.

A comment in a script describes what happens, and an ``expect`` command beside it checks that this
really happens.
"""

from composable_paxos import LOWEST, PeerID
from multipaxos.chain.links import Chosen, DurableState
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.manual_network import describe_envelope
from multipaxos.instruments.simulation.stage.base import BadCommandError, StageBase
from multipaxos.trace import describe_link, describe_state, plain, printable

NOTHING = "nothing"
NOBODY = "nobody"
LENGTH_MAX = 200
"""The maximum length of the actual facts in the error message of a failed ``expect``."""


class ExpectCommand(StageBase):
    """The script commands ``show``, which describes each server, and ``expect``."""

    def show(self, rest: str) -> None:
        """
        ``show``: print each server's saved state, and whether it believes it holds the lease.

        The lease in question is the leader's, which allows a server to answer reads by itself.
        """
        self._require_no_arguments(rest)
        self._narrate_new_events()
        self.lines.extend(describe_servers(self.cluster))

    def expect(self, rest: str) -> None:
        """
        ``expect chosen 1 x``, ``expect not promised B 2.A``: fail the script if this is false.

        The first example claims that the value x was chosen for log entry 1. The second claims that
        the promise on server B's disk is not for the Paxos proposal 2.A.
        """
        words = rest.split()
        should_hold = words[:1] != ["not"]
        claim_words = words if should_hold else words[1:]
        match claim_words:
            case [claim, *details] if claim in _CLAIMS:
                facts = getattr(self, _CLAIMS[claim])(details)
            case _:
                claims = ", ".join(_CLAIMS)
                raise BadCommandError(
                    f"write: expect CLAIM, or: expect not CLAIM; claims: {claims}"
                )
        claimed = " ".join(details)
        if (claimed in facts) is not should_hold:
            raise BadCommandError(f"this does not hold: {claim} is {_format_facts(facts)}")

    # -- claims: each method returns every wording of its claim that is true now -------------------

    def _claim_chosen(self, details: list[str]) -> list[str]:
        link = self._parse_link(details)
        chosen = self.cluster.invariants.chosen.get(link)
        if chosen is None:
            return [f"{link} {NOTHING}"]
        description = describe_link(plain(chosen.value)).replace('"', "")
        return [
            f"{link}",
            f"{link} {description}",
            f"{link} {description} under {chosen.proposal_id}",
        ]

    def _claim_promised(self, details: list[str]) -> list[str]:
        uid, state = self._saved_state(details)
        promised_id = NOTHING if state is None else state.acceptor.promised_id
        return [f"{uid} {promised_id}"]

    def _claim_accepted(self, details: list[str]) -> list[str]:
        uid, state = self._saved_state(details)
        if state is None or state.acceptor.accepted_id.number == 0:
            return [f"{uid} {NOTHING}"]
        value = describe_link(plain(state.acceptor.accepted_value)).replace('"', "")
        number = state.acceptor.accepted_id
        return [f"{uid} {number}", f"{uid} {number} {value}"]

    def _claim_refused(self, _details: list[str]) -> list[str]:
        refusals = []
        for event in self.events:
            if event.kind == "refused":
                message = event.fields["message"]
                number = message.get("proposal_id", "")
                refused = f"{event.server} {message['type']}"
                refusals += [refused, f"{refused} {number}"]
        return refusals or [NOTHING]

    def _claim_at(self, details: list[str]) -> list[str]:
        """Evaluate ``at A 3``: the next link that server A has to learn is link 3."""
        uid, state = self._saved_state(details)
        server = self.cluster.servers[uid]
        if server.up:
            return [f"{uid} {server.replica.instance}"]
        next_link = NOTHING if state is None else state.instance
        return [f"{uid} {next_link}"]

    def _claim_value(self, details: list[str]) -> list[str]:
        uid, state = self._saved_state(details)
        value = None if state is None else state.snapshot.value
        description = NOTHING if value is None else describe_state(plain(value)).replace('"', "")
        return [f"{uid} {description}"]

    def _claim_members(self, _details: list[str]) -> list[str]:
        membership = self.cluster.charter
        if membership is None:
            return [NOBODY]
        # A member has no birth until it has joined.
        pending = [member.uid for member in membership.members if not member.birth]
        pending_suffix = f" expecting {' '.join(pending)}" if pending else ""
        return [f"{' '.join(membership.voters)}{pending_suffix}"]

    def _claim_trusting(self, _details: list[str]) -> list[str]:
        """Evaluate ``trusting A``: server A believes that it holds the master's lease."""
        return [*self.cluster.trusting()] or [NOBODY]

    def _claim_up(self, _details: list[str]) -> list[str]:
        return [server.uid for server in self.cluster.live()] or [NOBODY]

    def _claim_answered(self, _details: list[str]) -> list[str]:
        answers = []
        for call in self.cluster.calls.values():
            outcome = call.outcome
            if isinstance(outcome, Chosen):
                answers += [f"{call.request_id}", f"{call.request_id} {outcome.link}"]
                answers.append(f"{call.request_id} {outcome.link} {outcome.result}")
        return answers or [NOTHING]

    def _claim_broken(self, _details: list[str]) -> list[str]:
        """Evaluate ``broken I1``: the invariant with the number 1 has been violated."""
        names = [name.partition(" ")[0] for name, _ in self.cluster.violations]
        return names or [NOTHING]

    def _claim_in_flight(self, _details: list[str]) -> list[str]:
        messages = [describe_envelope(envelope) for envelope in self.delivery.undelivered()]
        return messages or [NOTHING]

    def _parse_link(self, details: list[str]) -> int:
        argument = details[0] if details else ""
        return self._parse_int(argument, 0, 10**9, "the number of a link")

    def _saved_state(self, details: list[str]) -> tuple[PeerID, DurableState | None]:
        argument = details[0] if details else ""
        uid = self._parse_uid(argument)
        return uid, self.cluster.servers[uid].disk.state


_CLAIMS = {
    name.removeprefix("_claim_").replace("_", "-"): name
    for name in vars(ExpectCommand)
    if name.startswith("_claim_")
}
"""Maps the name of each claim, such as ``chosen``, to the name of the method that evaluates it."""


def _format_facts(facts: list[str]) -> str:
    return printable("; ".join(dict.fromkeys(facts)), length_max=LENGTH_MAX)


def describe_servers(cluster: SimulatedCluster) -> list[str]:
    """Return a line for each server: whether it is up, and what is on its disk."""
    lines = []
    for server in cluster.servers.values():
        state = server.disk.state
        words = ["up" if server.up else "down"]
        if state is None:
            words.append("no state file")
        else:
            value = describe_state(plain(state.snapshot.value))
            words.append(f"disk: at link {state.instance}, {value}")
            if state.acceptor.promised_id > LOWEST:
                words.append(f"promised {state.acceptor.promised_id}")
            if state.acceptor.accepted_id > LOWEST:
                link = describe_link(plain(state.acceptor.accepted_value))
                words.append(f"accepted {state.acceptor.accepted_id} {link}")
            if state.snapshot.master is not None:
                words.append(f"the chain names {state.snapshot.master.uid} master")
        if server.trusts_lease:
            words.append("TRUSTS ITS LEASE")
        lines.append(f"  | {server.uid} {', '.join(words)}")
    return lines
