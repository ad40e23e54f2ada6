"""
The charter: the cluster's voting servers (members), and the settings (rules) that they all share.

The charter is stored in the log that the servers replicate, never in a server's own files: two
servers that used different quorums, or remembered different clients, would disagree for ever.

A command in a log entry changes the charter from the next entry on. The servers agree on each entry
by voting on it. A voter assumes certain earlier entries, and its vote counts only if those are the
entries that end up in the log. So all voters on an entry agree on who the members are, and any
change of members is safe. (Paxos Made Simple, section 3: the set of servers is part of the state.)
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, fields, replace

from composable_paxos import PeerID, Quorums
from multipaxos.machines.state_machine import Command, Failure, Result

MULTIPAXOS = "MULTIPAXOS"
"""The name of every command that changes the charter. No state machine uses this name."""
SHARE_USERS = (MULTIPAXOS, "USERS")
"""The prefix of the command that stores the users file. Its last argument is the file's content."""
MEMBERS_MAX = 9
UID_LENGTH_MAX = 16
UID_PATTERN = rf"\A[A-Za-z0-9_-]{{1,{UID_LENGTH_MAX}}}\Z"
INCARNATION_ID_LENGTH_MAX = 32
ADDRESS_LENGTH_MAX = 260
QUOTA_MIB_DEFAULT = 2048

CONCURRENT_CHANGE_ERROR = (
    "ERR the members or rules changed at link {}: look at them, and decide anew"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Member:
    """
    A server that votes, or will vote once it has joined.

    Whenever a server starts without its saved state, it begins a new incarnation, with a new random
    id. It may have forgotten its earlier votes, so it is treated as a different server. It votes
    again only after an entry of the replicated log has admitted the new incarnation.
    """

    uid: PeerID
    """The server's name, such as A."""
    birth: str = ""
    """
    The incarnation id under which the cluster has admitted this server as a voter.

    It is empty for a server that has been added but not yet admitted, because it must catch up
    first. Messages call such a server *expected*.
    """
    peer: str = ""
    """The address at which other servers reach this one; empty if the configuration supplies it."""
    client: str = ""
    """The address at which clients reach this server; empty if the configuration supplies it."""
    replaces: PeerID = ""
    """The member, if any, that is removed once this newly added server is admitted as a voter."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Rules:
    """The settings that all servers must share, because they affect results or quorums."""

    sessions_max: int
    """The maximum number of clients whose last result is remembered, so that they can retry."""
    machine_version: int = 1
    """The version of the state machine that applies the commands."""
    promise_size: int = 0
    """How many promises make a quorum in phase 1 of Paxos; 0 means a majority."""
    accept_size: int = 0
    """How many acceptances make a quorum in phase 2 of Paxos; 0 means a majority."""
    quota_mib: int = 0
    """
    The maximum size of the stored data, in MiB; 0 if the cluster has no such quota yet.

    A cluster gets its first quota only once all members run a release that supports quotas.
    """


@dataclass(frozen=True, slots=True, kw_only=True)
class UsersFile:
    """
    The file of user accounts that the servers share. The replicated log only stores it.

    Its password hashes are in the state files, but never in a reply, a backup or a trace.

    See :mod:`multipaxos.configuration.user_editions` for how the servers tell which file is newer.
    """

    digest: str
    """A fingerprint of the users."""
    number: int
    """The revision that ``multipaxos users`` last gave the file; 0 if it has none."""
    changed_at: int
    """When the users were last changed, also by hand, in milliseconds since 1970."""
    replaced: tuple[str, ...]
    """The digests of earlier files, the oldest first."""
    text: str = field(repr=False)
    """The users, with their password hashes. It must never appear in a reply or a trace."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Charter:
    """The members and the rules that are in force."""

    members: tuple[Member, ...]
    rules: Rules
    since: int
    """The number of the replicated log's entry that last changed the charter."""
    users: UsersFile | None = None
    """The newest users file that any member has had."""

    @property
    def voters(self) -> tuple[PeerID, ...]:
        """The members that vote."""
        return tuple(member.uid for member in self.members if member.birth)

    @property
    def expected_voters(self) -> tuple[PeerID, ...]:
        """The members that will vote after all pending additions and replacements are complete."""
        replaced = {member.replaces for member in self.members}
        return tuple(member.uid for member in self.members if member.uid not in replaced)

    @property
    def quorums(self) -> Quorums:
        """The voters, and how many of them make a quorum in each phase of Paxos."""
        return quorums_of(self.voters, self.rules)

    def has_voter(self, uid: PeerID, incarnation_id: str) -> bool:
        """Return whether this incarnation of the server *uid* is a voting member."""
        member = self.member(uid)
        return member is not None and member.birth == incarnation_id != ""

    def describe_members(self) -> str:
        """Describe the members in a sentence: ``the members are A, B, C; D is expected``."""
        clauses = [f"the members are {', '.join(self.voters)}"]
        for member in self.members:
            if not member.birth:
                status = f"to replace {member.replaces}" if member.replaces else "expected"
                clauses.append(f"{member.uid} is {status}")
        return "; ".join(clauses)

    def member(self, uid: PeerID) -> Member | None:
        """Return the member *uid*, or None if there is none."""
        return next((member for member in self.members if member.uid == uid), None)


def version_of_machine(charter: Charter | None) -> int:
    """Return the state machine version that *charter* prescribes; 1 if there is no charter."""
    return 1 if charter is None else charter.rules.machine_version


def quota_mib_of(charter: Charter | None) -> int:
    """Return the size limit that *charter* sets for the stored data, in MiB; 0 if there is none."""
    return 0 if charter is None else charter.rules.quota_mib


def quorums_of(voters: Sequence[PeerID], rules: Rules) -> Quorums:
    """
    Return the quorums that *rules* prescribe for *voters*.

    Raises ValueError if a quorum of phase 1 might not overlap with a quorum of phase 2.
    """
    majority = Quorums.majority(voters)
    return Quorums(
        acceptors=majority.acceptors,
        promise_size=rules.promise_size or majority.promise_size,
        accept_size=rules.accept_size or majority.accept_size,
    )


# -------------------------------------------------------------------------- commands in log entries


def first_charter_command(incarnations: Sequence[tuple[PeerID, str]], rules: Rules) -> Command:
    """
    Return the command that records the members and rules in a replicated log that lacks them.

    Logs that were created by the first release have no charter. *incarnations* has the name and the
    incarnation id of each member.
    """
    settings = (f"{name}={getattr(rules, name)}" for name in _settable_rule_names(rules))
    members = (f"{uid}:{incarnation_id}" for uid, incarnation_id in incarnations)
    return (MULTIPAXOS, "BEGIN", *settings, *members)


def version_command(charter: Charter, version: int) -> Command:
    """Return the command that switches to the given *version* of the state machine."""
    return (MULTIPAXOS, "RULES", "SET", str(charter.since), "machine_version", str(version))


def failed_conversion_command(error: str) -> Command:
    """
    Return the command that replaces a version switch if converting the state raises *error*.

    The command fails in every release.
    """
    return (MULTIPAXOS, "UNCONVERTED", error)


def first_quota_command(charter: Charter) -> Command:
    """
    Return the command that sets the default quota (data size limit) in a cluster without a quota.

    The command may be proposed only once all members run a release that supports quotas.
    """
    return (MULTIPAXOS, "QUOTA", str(charter.since), str(QUOTA_MIB_DEFAULT))


def users_command(charter: Charter, users: UsersFile) -> Command:
    """Return the command that stores *users*. All members must run a release that knows it."""
    numbers = map(str, (charter.since, users.number, users.changed_at))
    return (*SHARE_USERS, *numbers, users.digest, *users.replaced, users.text)


def admit_command(uid: PeerID, incarnation_id: str, previous_id: str) -> Command:
    """
    Return the command that admits the server *uid* as a voter.

    *previous_id* is the incarnation id that the charter has listed for the server so far, or empty
    if the server is new.
    """
    return (MULTIPAXOS, "NAME", uid, incarnation_id, previous_id)


def is_admit_command(command: Command) -> bool:
    """Return whether *command* admits a new or returning server."""
    return command[:2] == (MULTIPAXOS, "NAME")


def admitted_by(command: Command) -> PeerID | None:
    """Return the server that *command* admits; None for any other command."""
    return command[2] if is_admit_command(command) else None


def apply_charter_command(
    charter: Charter | None, link_number: int, command: Command
) -> tuple[Charter | None, Result]:
    """
    Apply *command* to *charter*; return the new charter and the command's result.

    *link_number* is the number of the log entry that holds the command. If the command is invalid,
    the charter is unchanged and the result is a Failure that says why. *charter* is None if an
    older release created the log and no command has recorded the members yet.
    """
    try:
        new_charter = _apply_change(charter, command)
        # These raise unless the quorums overlap, both now and after all pending changes.
        quorums_of(new_charter.voters, new_charter.rules)
        quorums_of(new_charter.expected_voters, new_charter.rules)
    except ValueError as error:
        return charter, Failure(f"ERR {error}")
    if new_charter == charter:
        return charter, False
    return replace(new_charter, since=link_number), True


def _apply_change(charter: Charter | None, command: Command) -> Charter:
    """Return the charter after *command*; raise ValueError if the command is invalid."""
    match command:
        case (_, "BEGIN", *arguments):
            return charter or _parse_first_charter(arguments)
        case _ if charter is None:
            raise ValueError(
                "this chain does not know its members yet: start all servers with this version"
            )
        case (_, "NAME", uid, incarnation_id, previous_id):
            members = tuple(_admit_member(charter.members, uid, incarnation_id, previous_id))
            return replace(charter, members=members)
        case (_, "MEMBERS", "ADD", since, uid, peer, client, *known_addresses):
            _check_unchanged_since(charter, since)
            added = Member(uid=uid, peer=peer, client=client)
            members = _fill_in_addresses(charter.members, known_addresses)
            return replace(charter, members=_add_member(members, added))
        case (_, "MEMBERS", "REPLACE", since, old, uid, peer, client, *known_addresses):
            _check_unchanged_since(charter, since)
            _check_is_member(charter, old)
            added = Member(uid=uid, peer=peer, client=client, replaces=old)
            members = _fill_in_addresses(charter.members, known_addresses)
            return replace(charter, members=_add_member(members, added))
        case (_, "MEMBERS", "REMOVE", since, uid):
            _check_unchanged_since(charter, since)
            _check_is_member(charter, uid)
            remaining = tuple(member for member in charter.members if member.uid != uid)
            if not any(member.birth for member in remaining):
                raise ValueError(f"{uid} is the last member: nobody would be left to vote")
            return replace(charter, members=remaining)
        case _:
            return _apply_settings_change(charter, command)


def _apply_settings_change(charter: Charter, command: Command) -> Charter:
    match command:
        case (_, "QUOTA", since, mib):
            _check_unchanged_since(charter, since)
            # _with_rule accepts quota_mib only if there is a quota already, so set a placeholder.
            rules = _with_rule(replace(charter.rules, quota_mib=1), "quota_mib", mib)
            return replace(charter, rules=rules)
        case (_, "RULES", "SET", since, name, value):
            _check_unchanged_since(charter, since)
            rules = _with_rule(charter.rules, name, value)
            if rules.machine_version < charter.rules.machine_version:
                raise ValueError("a chain never goes back to an earlier version of its machine")
            return replace(charter, rules=rules)
        case (_, "UNCONVERTED", error):
            # upgraded() is the state machine's method that converts its state to a new version.
            raise ValueError(
                f"the version stays, because upgraded() fails on the present state with {error}: "
                "mend that method or the data, and switch again"
            )
        case (_, "USERS", since, number, changed_at, digest, *replaced, text):
            _check_unchanged_since(charter, since)
            users = UsersFile(
                digest=digest,
                number=int(number),
                changed_at=int(changed_at),
                replaced=tuple(replaced),
                text=text,
            )
            return replace(charter, users=users)
        case _:
            raise ValueError("syntax error")


def _parse_first_charter(arguments: Sequence[str]) -> Charter:
    rules = Rules(sessions_max=1)
    members = []
    for argument in arguments:
        name, is_rule, value = argument.partition("=")
        if is_rule:
            rules = _with_rule(rules, name, value)
        else:
            uid, _, incarnation_id = argument.partition(":")
            members.append(Member(uid=uid, birth=incarnation_id))
    return Charter(members=tuple(members), rules=rules, since=0)


def _check_unchanged_since(charter: Charter, since: str) -> None:
    # charter.since is the number of the log entry that last changed the charter. Each command
    # carries the number that the operator saw, and fails if the charter has changed in the
    # meantime. So two operators cannot undo each other's changes without noticing.
    if since != str(charter.since):
        raise ValueError(CONCURRENT_CHANGE_ERROR.format(charter.since).removeprefix("ERR "))


def _check_is_member(charter: Charter, uid: PeerID) -> None:
    if charter.member(uid) is None:
        members = ", ".join(member.uid for member in charter.members)
        raise ValueError(f"there is no member {uid}: the members are {members}")


def _fill_in_addresses(
    members: tuple[Member, ...], known_addresses: Sequence[str]
) -> tuple[Member, ...]:
    """
    Return *members*, with their missing addresses filled in from *known_addresses*.

    Each item of *known_addresses* has the form ``name,peer address,client address``. At first, the
    charter lacks the addresses of the cluster's original servers. A server that joins later needs
    those addresses, and may not have all of them in its configuration file.
    """
    addresses_by_uid = {}
    for text in known_addresses:
        uid, *addresses = text.split(",")
        if len(addresses) == len(("peer", "client")) and all(map(_is_address, addresses)):
            addresses_by_uid[uid] = addresses
    completed = []
    for member in members:
        if member.uid in addresses_by_uid and not member.peer:
            peer, client = addresses_by_uid[member.uid]
            completed.append(replace(member, peer=peer, client=client))
        else:
            completed.append(member)
    return tuple(completed)


def _add_member(members: tuple[Member, ...], added: Member) -> tuple[Member, ...]:
    if not _is_valid_token(added.uid, UID_LENGTH_MAX, "_-"):
        raise ValueError(f"a server has a name of 1 to {UID_LENGTH_MAX} letters and digits")
    for address in (added.peer, added.client):
        if not _is_address(address):
            raise ValueError(f"{address!a} is no address")
    existing = next((member for member in members if member.uid == added.uid), None)
    if existing is not None:
        status = "a member" if existing.birth else "expected"
        raise ValueError(f"{added.uid} is {status} already")
    if len(members) >= MEMBERS_MAX:
        raise ValueError(f"a cluster has at most {MEMBERS_MAX} members")
    taken = {address for member in members for address in (member.peer, member.client)} - {""}
    for address in (added.peer, added.client):
        if address in taken:
            raise ValueError(f"{address} is the address of another member")
    return (*members, added)


def _is_address(text: str) -> bool:
    return _is_valid_token(text, ADDRESS_LENGTH_MAX, "_-.:[]%")


def _is_valid_token(text: str, length_max: int, punctuation: str) -> bool:
    return 1 <= len(text) <= length_max and all(
        character.isascii() and (character.isalnum() or character in punctuation)
        for character in text
    )


def _admit_member(
    members: tuple[Member, ...], uid: PeerID, incarnation_id: str, previous_id: str
) -> Iterator[Member]:
    """
    Yield the members as they are once the server *uid* has been admitted as a voter.

    The server's incarnation id changes from *previous_id* to *incarnation_id*. If the server
    replaces another member, that member is left out.

    The members are yielded unchanged if *incarnation_id* is invalid, or if the server's listed id
    differs from *previous_id*.
    """
    is_valid_id = _is_valid_token(incarnation_id, INCARNATION_ID_LENGTH_MAX, "_.-")
    matches = (member for member in members if member.uid == uid and member.birth == previous_id)
    admitted = next(matches, None) if is_valid_id else None
    for member in members:
        if member is admitted:
            yield replace(member, birth=incarnation_id, replaces="")
        elif admitted is None or member.uid != admitted.replaces:
            yield member


def _settable_rule_names(rules: Rules) -> list[str]:
    """
    Return the names of the rules that may be set, given the current *rules*.

    ``quota_mib`` is included only if the cluster already has a quota, because older servers do not
    know that rule.
    """
    return [rule.name for rule in fields(Rules) if rule.name != "quota_mib" or rules.quota_mib]


def _with_rule(rules: Rules, name: str, value: str) -> Rules:
    rule_names = _settable_rule_names(rules)
    if name not in rule_names:
        raise ValueError(f"there is no rule {name}: these are {', '.join(rule_names)}")
    if not (value.isascii() and value.isdigit() and len(value) <= len("1000000000")):
        raise ValueError(f"{name} must be a number")
    minimum = 0 if name in ("promise_size", "accept_size") else 1
    if int(value) < minimum:
        raise ValueError(f"the rule {name} must be at least {minimum}")
    return replace(rules, **{name: int(value)})
