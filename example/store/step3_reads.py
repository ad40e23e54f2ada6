"""
Step 3: reads that are never stale. Run "python -m store.step3_reads A".

A server cannot tell by itself whether its last link is the newest. So a read gets a link of its
own, as a write does. That link changes no key, but it proves that the answer is fresh:

1. Its tag was drawn after the read arrived, so it was chosen after the read began.
2. Links are chosen in order, so every write that had been answered by then has an earlier link.
3. The answer comes from the link just before it, whose store includes all those writes.

Without a new tag, the link would equal that of any other read. A server that is behind could then
hear of an old one, and take it for its own.
"""

if not __package__:
    raise SystemExit("Run this in the example's folder: python -m store.step3_reads A")

from composable_paxos import PeerID
from store.messages import Command
from store.running import run
from store.step2_retries import Retries


class Reads(Retries):
    """Answers nothing from its own copy. Without a majority, a read waits."""

    def receive_command(self, sender: PeerID, message: Command) -> None:
        """Queue every command, even a read."""
        self.queue(sender, message)


if __name__ == "__main__":
    run(Reads)
