"""
The charter: the members that vote, and the rules for applying links.

The chain decides both, never a server's own files: two servers that used different quorums, or
remembered different clients, would disagree for good. A command in a link changes the charter from
the next link on. A vote counts only behind the links that it was cast behind, so all voters agree
on the membership, and any change to it is safe. (Paxos Made Simple, 3: the set of servers is part
of the state)
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, fields, replace

from composable_paxos import PeerID, Quorums
from multipaxos.machines.state_machine import Command, Failure, Result

MULTIPAXOS = "MULTIPAXOS"
"""The name of the commands that change the charter. No state machine uses this name."""
MEMBERS_MAX = 9
UID_LENGTH_MAX = 16
BIRTH_LENGTH_MAX = 32
ADDRESS_LENGTH_MAX = 260
QUOTA_MIB_DEFAULT = 2048

CHANGED_MEANWHILE = "ERR the members or rules changed at link {}: look at them, and decide anew"


@dataclass(frozen=True, slots=True, kw_only=True)
class Member:
    """
    A server that votes, or will vote once it has joined.

    *birth* identifies the life that is a member; a life begins when a server starts without state.
    A later life may have forgotten votes, so it counts as a different server until a link admits
    it. An empty *birth* means that the server is expected: it votes once it has caught up and been
    admitted, and then takes the place of the server that it *replaces*, if any. *peer* and *client*
    are its addresses, or empty if they come from the configuration.
    """

    uid: PeerID
    birth: str = ""
    peer: str = ""
    client: str = ""
    replaces: PeerID = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Rules:
    """
    The settings that affect a link's result, and the number of votes that decide it.

    The chain remembers *sessions_max* clients, and applies commands with version *machine_version*
    of the state machine. *promise_size* and *accept_size* are the quorum sizes; 0 means a majority.
    The state may grow to *quota_mib* MiB; 0 means that the chain has no quota yet, because a member
    may run a release that knows none.
    """

    sessions_max: int
    machine_version: int = 1
    promise_size: int = 0
    accept_size: int = 0
    quota_mib: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Charter:
    """The *members* and the *rules*, last changed by link *since*."""

    members: tuple[Member, ...]
    rules: Rules
    since: int

    @property
    def voters(self) -> tuple[PeerID, ...]:
        """The members that vote."""
        return tuple(member.uid for member in self.members if member.birth)

    @property
    def expected_voters(self) -> tuple[PeerID, ...]:
        """The members that will vote once all expected servers have arrived."""
        replaced = {member.replaces for member in self.members}
        return tuple(member.uid for member in self.members if member.uid not in replaced)

    @property
    def quorums(self) -> Quorums:
        """The quorums of the voters."""
        return quorums_of(self.voters, self.rules)

    def names(self, uid: PeerID, birth: str) -> bool:
        """Tell whether *uid* is a member in the life *birth*."""
        member = self.member(uid)
        return member is not None and member.birth == birth != ""

    def in_words(self) -> str:
        """Return who votes and who is expected: ``the members are A, B, C; D is expected``."""
        expected = [
            f"{m.uid} is {f'to replace {m.replaces}' if m.replaces else 'expected'}"
            for m in self.members
            if not m.birth
        ]
        return "; ".join([f"the members are {', '.join(self.voters)}", *expected])

    def member(self, uid: PeerID) -> Member | None:
        """Return the member *uid*, or None if there is none."""
        return next((member for member in self.members if member.uid == uid), None)


def version_of_machine(charter: Charter | None) -> int:
    """Return the version of the state machine that links are applied with under *charter*."""
    return 1 if charter is None else charter.rules.machine_version


def quota_mib_of(charter: Charter | None) -> int:
    """Return the quota of the state under *charter*; 0 if there is none."""
    return 0 if charter is None else charter.rules.quota_mib


def quorums_of(voters: Sequence[PeerID], rules: Rules) -> Quorums:
    """Return the quorums of *voters* under *rules*; ValueError if they might not overlap."""
    majority = Quorums.majority(voters)
    return Quorums(
        acceptors=majority.acceptors,
        promise_size=rules.promise_size or majority.promise_size,
        accept_size=rules.accept_size or majority.accept_size,
    )


# -------------------------------------------------------------------------------- commands in links


def begin_command(births: Sequence[tuple[PeerID, str]], rules: Rules) -> Command:
    """Return the command that records the members and rules in a chain from an older version."""
    numbers = (f"{name}={getattr(rules, name)}" for name in _names_in(rules))
    return (MULTIPAXOS, "BEGIN", *numbers, *(f"{uid}:{birth}" for uid, birth in births))


def version_command(charter: Charter, version: int) -> Command:
    """Return the command that switches to that *version* of the state machine."""
    return (MULTIPAXOS, "RULES", "SET", str(charter.since), "machine_version", str(version))


def first_quota_command(charter: Charter) -> Command:
    """Return the command that gives a quota to a chain whose members have all been upgraded."""
    return (MULTIPAXOS, "QUOTA", str(charter.since), str(QUOTA_MIB_DEFAULT))


def name_command(uid: PeerID, birth: str, before: str) -> Command:
    """Return the command that admits the current life of *uid*, replacing the life *before*."""
    return (MULTIPAXOS, "NAME", uid, birth, before)


def is_name_command(command: Command) -> bool:
    """Tell whether *command* admits a new or returning server."""
    return command[:2] == (MULTIPAXOS, "NAME")


def named_by(command: Command) -> PeerID | None:
    """Return the server that *command* admits; None for any other command."""
    return command[2] if is_name_command(command) else None


def amend(charter: Charter | None, number: int, command: Command) -> tuple[Charter | None, Result]:
    """
    Return the charter after *command* in the link *number*, and the command's result.

    An invalid command changes nothing, and returns a Failure that says why. *charter* is None in a
    chain from an older version.
    """
    try:
        amended = _amended(charter, command)
        quorums_of(amended.voters, amended.rules)
        quorums_of(amended.expected_voters, amended.rules)
    except ValueError as error:
        return charter, Failure(f"ERR {error}")
    return (charter, False) if amended == charter else (replace(amended, since=number), True)


def _amended(charter: Charter | None, command: Command) -> Charter:
    """Return the charter after *command*; ValueError says why there is none."""
    match command:
        case (_, "BEGIN", *words):
            return charter or _begun(words)
        case _ if charter is None:
            raise ValueError(
                "this chain does not know its members yet: start all servers with this version"
            )
        case (_, "NAME", uid, birth, before):
            return replace(charter, members=tuple(_named(charter.members, uid, birth, before)))
        case (_, "MEMBERS", "ADD", since, uid, peer, client, *known):
            _check_since(charter, since)
            added = Member(uid=uid, peer=peer, client=client)
            return replace(charter, members=_with(_located(charter.members, known), added))
        case (_, "MEMBERS", "REPLACE", since, old, uid, peer, client, *known):
            _check_since(charter, since)
            _check_there(charter, old)
            added = Member(uid=uid, peer=peer, client=client, replaces=old)
            return replace(charter, members=_with(_located(charter.members, known), added))
        case (_, "MEMBERS", "REMOVE", since, uid):
            _check_since(charter, since)
            _check_there(charter, uid)
            left = tuple(member for member in charter.members if member.uid != uid)
            if not any(member.birth for member in left):
                raise ValueError(f"{uid} is the last member: nobody would be left to vote")
            return replace(charter, members=left)
        case _:
            return replace(charter, rules=_amended_rules(charter, command))


def _amended_rules(charter: Charter, command: Command) -> Rules:
    match command:
        case (_, "QUOTA", since, mib):
            _check_since(charter, since)
            return _with_rule(replace(charter.rules, quota_mib=1), "quota_mib", mib)
        case (_, "RULES", "SET", since, name, value):
            _check_since(charter, since)
            rules = _with_rule(charter.rules, name, value)
            if rules.machine_version < charter.rules.machine_version:
                raise ValueError("a chain never goes back to an earlier version of its machine")
            return rules
        case _:
            raise ValueError("syntax error")


def _begun(words: Sequence[str]) -> Charter:
    rules = Rules(sessions_max=1)
    members = []
    for word in words:
        name, is_rule, value = word.partition("=")
        if is_rule:
            rules = _with_rule(rules, name, value)
        else:
            uid, _, birth = word.partition(":")
            members.append(Member(uid=uid, birth=birth))
    return Charter(members=tuple(members), rules=rules, since=0)


def _check_since(charter: Charter, since: str) -> None:
    # Each change names the charter it is based on, so two operators cannot undo each other.
    if since != str(charter.since):
        raise ValueError(CHANGED_MEANWHILE.format(charter.since).removeprefix("ERR "))


def _check_there(charter: Charter, uid: PeerID) -> None:
    if charter.member(uid) is None:
        members = ", ".join(member.uid for member in charter.members)
        raise ValueError(f"there is no member {uid}: the members are {members}")


def _located(members: tuple[Member, ...], known: Sequence[str]) -> tuple[Member, ...]:
    """
    Return *members*, with missing addresses filled in from *known*: ``A,peer,client``.

    The founders' addresses are only in the configuration, and a new server's may not list them all.
    """
    found = {}
    for text in known:
        uid, *addresses = text.split(",")
        if len(addresses) == len(("peer", "client")) and all(map(_is_address, addresses)):
            found[uid] = addresses
    return tuple(
        replace(member, peer=found[member.uid][0], client=found[member.uid][1])
        if member.uid in found and not member.peer
        else member
        for member in members
    )


def _with(members: tuple[Member, ...], added: Member) -> tuple[Member, ...]:
    if not _is_plain(added.uid, UID_LENGTH_MAX, "_-"):
        raise ValueError(f"a server has a name of 1 to {UID_LENGTH_MAX} letters and digits")
    for address in (added.peer, added.client):
        if not _is_address(address):
            raise ValueError(f"{address!a} is no address")
    there = next((member for member in members if member.uid == added.uid), None)
    if there is not None:
        what = "a member" if there.birth else "expected"
        raise ValueError(f"{added.uid} is {what} already")
    if len(members) >= MEMBERS_MAX:
        raise ValueError(f"a cluster has at most {MEMBERS_MAX} members")
    taken = {address for m in members for address in (m.peer, m.client)} - {""}
    for address in (added.peer, added.client):
        if address in taken:
            raise ValueError(f"{address} is the address of another member")
    return (*members, added)


def _is_address(text: str) -> bool:
    return _is_plain(text, ADDRESS_LENGTH_MAX, "_-.:[]%")


def _is_plain(text: str, length_max: int, signs: str) -> bool:
    return 1 <= len(text) <= length_max and all(
        character.isascii() and (character.isalnum() or character in signs) for character in text
    )


def _named(members: tuple[Member, ...], uid: PeerID, birth: str, before: str) -> Iterator[Member]:
    """Yield the members, with *uid* in its new life and without the server that it replaces."""
    is_birth = _is_plain(birth, BIRTH_LENGTH_MAX, "_.-")
    came = next((m for m in members if is_birth and (m.uid, m.birth) == (uid, before)), None)
    for member in members:
        if member is came:
            yield replace(member, birth=birth, replaces="")
        elif came is None or member.uid != came.replaces:
            yield member


def _names_in(rules: Rules) -> list[str]:
    """Return the names of the rules that all servers of a chain with these *rules* know."""
    return [each.name for each in fields(Rules) if each.name != "quota_mib" or rules.quota_mib]


def _with_rule(rules: Rules, name: str, value: str) -> Rules:
    known = _names_in(rules)
    if name not in known:
        raise ValueError(f"there is no rule {name}: these are {', '.join(known)}")
    if not (value.isascii() and value.isdigit() and len(value) <= len("1000000000")):
        raise ValueError(f"{name} must be a number")
    least = 0 if name in ("promise_size", "accept_size") else 1
    if int(value) < least:
        raise ValueError(f"the rule {name} must be at least {least}")
    return replace(rules, **{name: int(value)})
