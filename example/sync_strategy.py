"""Brings a server that missed links up to date. The newest is enough: it holds the whole value."""

from dataclasses import dataclass

from composable_paxos import Accept, PeerID, Prepare
from replicated_value import BaseReplicatedValue, Link

SYNC_SECONDS = 1.0


@dataclass(frozen=True)
class Sync:
    """Server to server: I am at this *instance*. Tell me if I have missed anything."""

    instance: int
    is_routine = True  # The console hides it.


@dataclass(frozen=True)
class CatchUp:
    """To a server that is behind: instance *number* decided *link*."""

    number: int
    link: Link


class SyncStrategy(BaseReplicatedValue):
    """Compares positions with a random peer every second, and with any proposer that is off."""

    def start(self) -> None:
        """Ask at once: a server that starts has probably missed something."""
        super().start()
        self._sync()

    def _sync(self) -> None:
        if others := [uid for uid in self.peers if uid != self.uid]:
            self.send(self.host.random.choice(others), Sync(self.state.instance))
        self.host.set_timer("sync", SYNC_SECONDS, self._sync)

    def receive(self, sender: PeerID, instance: int, message: object) -> None:
        """If a proposer is at another instance, one of us is behind: do not wait for the timer."""
        if isinstance(message, Prepare | Accept) and sender != self.uid:
            if instance > self.state.instance:
                self.send(sender, Sync(self.state.instance))
            else:
                self.receive_sync(sender, Sync(instance))
        super().receive(sender, instance, message)

    def receive_sync(self, sender: PeerID, message: Sync) -> None:
        """Send our newest link to a server that lacks it."""
        if message.instance < self.state.instance:
            self.send(sender, CatchUp(self.state.instance - 1, self.state.last_link))

    def receive_catch_up(self, sender: PeerID, message: CatchUp) -> None:
        """Jump ahead. No vote is needed: the link is decided, and servers do not lie."""
        if message.number >= self.state.instance:
            self.advance(message.number, message.link)
