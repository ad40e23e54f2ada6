"""The model checker's network for single-decree Paxos: one bit for each message ever sent."""

from collections.abc import Iterator, Sequence

from composable_paxos import LOWEST, Accept, Accepted, Nack, PeerID, Promise, Value
from multipaxos.instruments.exploration.roles.server import SentMessage


class RoleNetwork:
    """Assigns a bit to each new message between the Paxos roles, starting at *first_bit*."""

    def __init__(self, uids: Sequence[PeerID], *, first_bit: int) -> None:
        self.uids = tuple(uids)
        self.first_bit = self.next_bit = first_bit
        self.bits: dict[SentMessage, int] = {}
        """The bit of each message."""
        self.messages: dict[int, SentMessage] = {}
        """The message of each bit."""
        self.deliverable = [0] * len(self.uids)
        """For each server, the bit set of the messages to it."""
        self.messages_by_value: dict[Value, int] = {}
        """For each value, the bit set of the messages that carry it."""
        self.proposals = 0
        """The bit set of every Accept and Accepted, which is all that the checks need."""
        self.nacks = 0
        """The bit set of every Nack."""
        self.promises_with_value = 0
        """The bit set of the promises that report an acceptance."""

    def message_bit(self, sent: SentMessage) -> int:
        """Return the bit of *sent*."""
        bit = self.bits.get(sent)
        if bit is None:
            bit = self.bits[sent] = self.next_bit
            self.messages[bit] = sent
            self.next_bit <<= 1
            self._index_message(sent, bit)
        return bit

    def to_bit_set(self, messages: Sequence[SentMessage]) -> int:
        """Return the bits of *messages* as one set."""
        bits = 0
        for sent in messages:
            bits |= self.message_bit(sent)
        return bits

    def from_bit_set(self, bits: int) -> Iterator[SentMessage]:
        """Yield the messages of *bits* in the order of their discovery."""
        for bit in single_bits(bits):
            yield self.messages[bit]

    def _index_message(self, sent: SentMessage, bit: int) -> None:
        for number, uid in enumerate(self.uids):
            if uid in sent.receivers:
                self.deliverable[number] |= bit
        match sent.message:
            case Accept() | Accepted():
                self.proposals |= bit
                value = sent.message.value
                self.messages_by_value[value] = self.messages_by_value.get(value, 0) | bit
            case Nack():
                self.nacks |= bit
            # LOWEST is the proposal id that stands for "nothing accepted".
            case Promise(accepted_id=accepted_id) if accepted_id > LOWEST:
                self.promises_with_value |= bit


def single_bits(bits: int) -> Iterator[int]:
    """Yield each set bit of *bits*, lowest first."""
    while bits:
        bit = bits & -bits
        bits ^= bit
        yield bit
