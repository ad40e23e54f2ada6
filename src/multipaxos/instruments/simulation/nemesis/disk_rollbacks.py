"""
Rolls disks back to old copies, whether or not the other servers are able to notice.

A server with an old copy has forgotten some of its Paxos votes. A server's *life* lasts until it
loses its disk, however often it restarts.
"""

from collections import Counter
from dataclasses import dataclass

from composable_paxos import PeerID
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.disks.disk import DiskImage, Rollback


@dataclass(frozen=True, slots=True)
class _LostVotes:
    """
    The votes that a disk may have lost in a *rollback* to an old copy.

    *links* holds the numbers of the log entries on which those votes were cast.
    """

    rollback: Rollback
    links: range


class DiskRollbacks:
    """Copies of the disks of a *cluster*, to be put back when a disk is lost."""

    def __init__(self, cluster: SimulatedCluster) -> None:
        """Begin without any copies."""
        self._cluster = cluster
        self._images: dict[PeerID, DiskImage] = {}
        """The copy that is kept of each disk."""
        self._lost_votes: list[_LostVotes] = []
        """What was lost each time that a copy was put back."""

    def save_image(self, uid: PeerID) -> None:
        """Copy the disk of *uid*, unless an older copy is kept."""
        recent = self._cluster.servers[uid].disk.recent_images
        if recent:
            self._images.setdefault(uid, recent[-1])

    def roll_back(self, uid: PeerID, random_number: int) -> bool:
        """
        Roll back the disk of *uid* to the copy made by :meth:`save_image`, or else to a recent save.

        *random_number* is a random number that selects the recent save.

        Return whether the disk was rolled back; if it was not, the caller wipes it. The disk is not
        rolled back in any of these cases:

        - It has no older state.
        - It is full, or its next save is set to fail or crash.
        - No older copy was made by :meth:`save_image`, and *random_number* is even.
        """
        disk = self._cluster.servers[uid].disk
        if (
            not disk.recent_images
            or disk.is_full
            or disk.fails_next_save
            or disk.crash_point is not None
        ):
            return False
        *earlier, current_image = disk.recent_images
        image = self._images.pop(uid, current_image)
        if image is current_image:
            image = (
                earlier[random_number // 2 % len(earlier)]
                if earlier and random_number % 2
                else current_image
            )
        if image is current_image:
            return False
        self._cluster.put_back(uid, *image)
        assert disk.rollback is not None
        # Find the last log entry on which the server may have voted. If the server has lost a disk
        # since the copy was made, its current disk may not show that entry. In that case, take the
        # highest entry on any server's disk.
        is_earlier_incarnation = image.state.birth != current_image.state.birth
        disks = (
            [one.disk for one in self._cluster.servers.values()]
            if is_earlier_incarnation
            else [disk]
        )
        states = [
            current_image.state,
            *(
                other_disk.recent_images[-1].state
                for other_disk in disks
                if other_disk.recent_images
            ),
        ]
        last_voted_link = max(
            max([one.instance, *(vote.link for vote in one.early_votes)]) for one in states
        )
        self._lost_votes.append(
            _LostVotes(disk.rollback, range(image.state.instance, last_voted_link + 1))
        )
        return True

    def explains(self, violation: InvariantViolation) -> bool:
        """
        Tell whether a disk rollback explains *violation*.

        It does if two things hold. The rollback may have erased a server's votes on the log entry
        that the violation concerns. And that server then took part in the protocol without having
        noticed the rollback.
        """
        current_server = self._cluster.servers[self._cluster.acting]
        rollback = current_server.disk.rollback
        if (
            rollback
            and current_server.up
            and current_server.replica.birth == rollback.incarnation_id
        ):
            # Count the current server as having run on the old copy, even if it has not saved or
            # sent anything yet: a cluster's only member votes before it does either.
            rollback.has_run_undetected = True
        return any(
            loss.rollback.has_run_undetected and violation.link in loss.links
            for loss in self._lost_votes
        )

    def counts(self) -> Counter[str]:
        """
        Count the rollbacks by when they were noticed.

        "in time" is before the server acted on the old copy, "late" is after, "missed" is never.
        """
        return Counter(
            ("late" if rollback.has_run_undetected else "in time")
            if rollback.is_detected
            else "missed"
            for rollback in (loss.rollback for loss in self._lost_votes)
            if rollback.has_run_undetected or rollback.is_detected
        )
