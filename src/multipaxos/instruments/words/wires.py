"""Describes network partitions: who cannot reach whom."""

from collections.abc import Collection, Sequence

from multipaxos.instruments.words.values import NAMES_MAX, brief_name

PAIRS_MAX = NAMES_MAX * (NAMES_MAX - 1)
"""The limit on blocked pairs shown, which is enough for NAMES_MAX servers."""


def wires_in_words(blocked: Sequence[Sequence[str]], servers: Collection[str]) -> str:
    """Describe the *blocked* pairs: as groups if they form a clean partition, else one by one."""
    # A server's messages to itself do not use the network.
    pairs = {(sender, receiver) for sender, receiver in blocked if sender != receiver}
    if not pairs:
        return "the partition is healed: everybody reaches everybody"
    groups = _groups(servers, pairs)
    between = {
        (one, other) for group in groups for one in group for other in servers if other not in group
    }
    if pairs == between:
        return "partition: " + " | ".join(" ".join(map(brief_name, group)) for group in groups)
    both = sorted(pair for pair in pairs if pair[0] < pair[1] and pair[::-1] in pairs)
    one_way = sorted(pair for pair in pairs if pair[::-1] not in pairs)
    said = [f"{brief_name(one)} and {brief_name(other)} are cut off" for one, other in both]
    said += [f"{brief_name(one)} does not reach {brief_name(other)}" for one, other in one_way]
    return ", ".join(said)


def _groups(servers: Collection[str], blocked: Collection[tuple[str, str]]) -> list[list[str]]:
    # The groups are the weakly connected components.
    left, groups = list(servers), []
    while left:
        group = [left.pop(0)]
        for member in group:
            near = [
                uid for uid in left if (member, uid) not in blocked or (uid, member) not in blocked
            ]
            group += near
            left = [uid for uid in left if uid not in near]
        groups.append([uid for uid in servers if uid in group])
    return groups
