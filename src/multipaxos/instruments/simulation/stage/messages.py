"""The scenario commands that control messages and partitions."""

from collections.abc import Iterable, Iterator

from multipaxos.chain.messages import Envelope
from multipaxos.instruments.simulation.manual_network import NoSuchMessageError, describe_envelope
from multipaxos.instruments.simulation.stage.base import BadCommandError, StageBase

DELIVERIES_MAX = 10_000
NUMBER_MAX = 10**9


class MessageCommands(StageBase):
    """Delivers, drops, duplicates and delays messages; partitions and heals the network."""

    def deliver(self, rest: str) -> None:
        """
        ``deliver A->B Prepare, B->A *, #12``, ``deliver all``: deliver these messages, in order.

        A message is *held* while it waits for the script to deliver it. ``A->B Prepare`` means the
        oldest held Prepare message from server A to server B. ``B->A *`` means all held messages
        from B to A. ``#12`` means the message that has the number 12 in the trace.

        ``deliver all`` goes on until no held message can be delivered, so it also delivers the
        replies.
        """
        if rest == "all":
            self._deliver_all()
            return
        for envelope in self._select_each(rest):
            self._deliver(envelope)

    def drop(self, rest: str) -> None:
        """
        ``drop A->C Prepare, #12``: lose these messages; ``drop all``: lose all held messages.

        A message is *held* while it waits for the script to deliver it. ``A->C Prepare`` means the
        oldest held Prepare message from server A to server C. ``#12`` means the message that has
        the number 12 in the trace.
        """
        envelopes: Iterable[Envelope]
        if rest == "all":
            manual_network = self.cluster.manual  # Holds messages until the script delivers them.
            envelopes = list(manual_network.held)
        else:
            envelopes = self._select_each(rest)
        for envelope in envelopes:
            self.delivery.drop(envelope)

    def duplicate(self, rest: str) -> None:
        """
        ``duplicate A->B Accept, #12``: copy each of these messages, so that it can arrive twice.

        ``A->B Accept`` means the oldest Accept message from server A to server B that waits for the
        script to deliver it. ``#12`` means the message that has the number 12 in the trace.
        """
        for envelope in self._select_each(rest):
            self.delivery.duplicate(envelope)

    def delay(self, rest: str) -> None:
        """``delay #12 500ms``: make message number 12 of the trace arrive 500 ms from now."""
        selector, _, duration = rest.rpartition(" ")
        if not selector:
            raise BadCommandError("write: delay #12 500ms, or: delay A->B Accept 500ms")
        seconds = self._parse_seconds(duration)
        for envelope in self._select(selector):
            self.delivery.delay(envelope, seconds)

    def hold(self, rest: str) -> None:
        """Hold back all messages, including those under way, until the script delivers them."""
        self._require_no_arguments(rest)
        self.cluster.is_manual = True
        self.delivery.hold_all()

    def flow(self, rest: str) -> None:
        """Let the network deliver messages automatically, including those held back so far."""
        self._require_no_arguments(rest)
        self.cluster.is_manual = False
        for envelope in list(self.delivery.held):
            self.delivery.delay(envelope)

    def partition(self, rest: str) -> None:
        """``partition A B | C D E``: let no message pass between these two groups of servers."""
        groups = [group.split() for group in rest.split("|")]
        seen: set[str] = set()
        for group in groups:
            for uid in group:
                self._parse_uid(uid)
            twice = seen.intersection(group)
            if twice:
                raise BadCommandError(f"{min(twice)} is in two groups")
            seen.update(group)
        self.cluster.partition(*groups)

    def block(self, rest: str) -> None:
        """``block A->B``: let no message pass from server A to server B; B can still reach A."""
        self.cluster.block(*self._parse_pair(rest))

    def heal(self, rest: str) -> None:
        """Remove all partitions and blocks, so that all servers can reach each other again."""
        self._require_no_arguments(rest)
        self.cluster.heal()

    # -- internals ---------------------------------------------------------------------------------

    def _deliver_all(self) -> None:
        count = 0
        while (envelope := self._first_deliverable()) is not None:
            self._narrate_new_events()
            self.lines.append(f"  > {describe_envelope(envelope)}")
            self._deliver(envelope)
            count += 1
            if count > DELIVERIES_MAX:
                raise BadCommandError(f"still messages after {DELIVERIES_MAX} deliveries")

    def _first_deliverable(self) -> Envelope | None:
        """Return the oldest held message whose network path is not blocked."""
        paths = self.cluster.network.wires
        for envelope in self.delivery.held:
            is_reachable = paths.carry(envelope.sender, envelope.receiver)
            if is_reachable:
                return envelope
        return None

    def _deliver(self, envelope: Envelope) -> None:
        number = self.delivery.number(envelope)
        self.delivery.deliver(envelope)
        self._record_partial_step(f"deliver #{number}")

    def _select_each(self, selectors: str) -> Iterator[Envelope]:
        """
        Yield the messages that the comma-separated *selectors* match.

        A selector is looked up only after the caller has handled the previous messages, because it
        may name a reply that does not exist until one of those messages has been delivered.
        """
        for selector in selectors.split(","):
            yield from self._select(selector)

    def _select(self, selector: str) -> list[Envelope]:
        wanted = selector.strip()
        if wanted.startswith("#"):
            number = self._parse_int(wanted[1:], 1, NUMBER_MAX, "the number of a message")
            return [self.delivery.find_by_number(number)]
        pair, _, kind = wanted.partition(" ")
        sender, receiver = self._parse_pair(pair, allow_wildcard=True)
        manual = self.cluster.manual
        if "*" not in (sender, receiver, kind):
            return [manual.find(sender, receiver, kind)]
        selected = [
            envelope
            for envelope in manual.held
            if sender in ("*", envelope.sender)
            and receiver in ("*", envelope.receiver)
            and kind in ("*", type(envelope.message).__name__)
        ]
        if not selected:
            raise NoSuchMessageError(
                f"nothing like {wanted!r} is in flight; in flight: {manual.describe()}"
            )
        return selected
