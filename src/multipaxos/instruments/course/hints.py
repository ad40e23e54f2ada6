"""Hints for students who implement Paxos in six milestones: the common causes of each failure."""

from multipaxos.instruments.attack.protocol import AGREEMENT, LINEARIZABILITY, PROGRESS, VALIDITY

_SAFETY_CAUSES = {
    1: (
        "The proposer sends its own value, although a promise has reported an accepted value.",
        "The acceptor does not record its promise, or accepts a ballot below that promise.",
        "Half of the servers count as a majority, or the empty string counts as no value.",
    ),
    2: (
        "An answer to an earlier ballot is counted, or the votes for different ballots are added.",
        "The proposer adopts any reported value, and not the value with the highest ballot.",
        "Accepting a ballot does not raise the acceptor's promise to that ballot.",
    ),
    3: (
        "A restart forgets the promised ballot, or the accepted ballot and value.",
        "A message leaves before the state that it reveals is saved.",
        "A ballot is used again after a restart, because the last round was not saved.",
    ),
    4: (
        "Two slots share some state: each slot needs its own votes and its own accepted value.",
        "The state of a slot is not saved, or is not loaded after a restart.",
    ),
    5: (
        "A read is answered from the local copy, and does not go through the log.",
        "A request that is in the log twice is applied twice.",
        "A slot is applied before all the slots that precede it.",
    ),
    6: (
        "A new leader does not propose again what the promises report for each open slot.",
        "A leader goes on proposing, or answers reads, after another has taken over.",
    ),
}
_LIVENESS_CAUSES = {
    1: (
        "A server does not report the decision when a majority has accepted one ballot.",
        "A message goes only to the other servers. A server also needs its own vote.",
    ),
    2: (
        "No timer begins another round when a message is lost.",
        "Two proposers retry in step. Each must wait a random time.",
    ),
    3: (
        "A restarted server waits for a decision that the others announced while it was down.",
        "A new round has a ballot below the promises that the others have saved.",
    ),
    4: (
        "A value that has lost its slot is not proposed again for the next slot.",
        "A server never learns a slot that it has missed.",
    ),
    5: (
        "A request that has lost its slot is not proposed again.",
        "The server that got a request does not reply when it applies that request.",
    ),
    6: (
        "A new leader leaves gaps in the log, and does not fill them with no-ops.",
        "A request that was forwarded to a dead leader is never sent again.",
    ),
}


def common_causes(milestone: int, rule: str) -> tuple[str, ...]:
    """Return the usual reasons for violating *rule* in *milestone*, unless they are evident."""
    if rule in (AGREEMENT, VALIDITY, LINEARIZABILITY):
        return _SAFETY_CAUSES[milestone]
    return _LIVENESS_CAUSES[milestone] if rule == PROGRESS else ()
