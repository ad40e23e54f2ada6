"""Upgrade: a chain that an older version began learns its members."""

from typing_extensions import override

from multipaxos.chain.effects import Timer
from multipaxos.chain.links import RequestID, Update
from multipaxos.chain.messages import CHARTER_RELEASE, Envelope, IAmAt
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.chain.strategy import Strategy
from multipaxos.machines.charter import begin_command


class Upgrading(BaseReplicatedValue):
    """
    Records the members and rules in the chain, once all servers run this version.

    A chain founded by the first release does not record them; each server takes them from its own
    configuration. Older servers would not understand the new link, so it waits until the last of
    them is upgraded.
    """

    strategy = Strategy("upgrade", is_plain=False, is_explored=False)

    @override
    def start(self) -> None:
        super().start()
        self._ask()

    @override
    def charter_changed(self) -> None:
        super().charter_changed()
        self._ask()

    def timeout_upgrade(self) -> None:
        """Ask the peers for their versions again."""
        self._ask()

    @override
    def receive_i_am_at(self, envelope: Envelope, message: IAmAt) -> None:
        super().receive_i_am_at(envelope, message)
        if message.asked_in == self.birth:
            self._name_members()

    def _ask(self) -> None:
        if self.founding is not None and self.snapshot.charter is None:
            self._name_members()
            self.ask_around()
            self.set_timer(Timer.UPGRADE, self.settings.sync_seconds)

    def _name_members(self) -> None:
        if self.founding is None or self.snapshot.charter is not None or not self.is_member:
            return
        answers = [self.whereabouts.get(uid) for uid in self.peers]
        if self.master in (None, self.uid) and all(
            at is not None
            and at.release >= CHARTER_RELEASE
            and at.founding in (None, self.founding)
            for at in answers
        ):
            command = begin_command(self.newborn(), self.first_rules())
            request_id = RequestID(self.birth, 1)
            update = Update(request_id=request_id, command=command, since=self.instance)
            self.take_update(update, origin=self.uid)
            self.propose_next()
