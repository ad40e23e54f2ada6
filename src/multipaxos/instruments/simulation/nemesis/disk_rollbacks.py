"""
Rolls simulated disks back to old images, whether or not the other servers are able to notice.

After a rollback, a server has forgotten some of its Paxos votes.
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

    *links* holds the numbers of the links on which those votes were cast.
    """

    rollback: Rollback
    links: range


class DiskRollbacks:
    """Keeps images of the disks of a *cluster*, and restores them in place of lost disks."""

    def __init__(self, cluster: SimulatedCluster) -> None:
        self._cluster = cluster
        self._images: dict[PeerID, DiskImage] = {}
        self._lost_votes: list[_LostVotes] = []
        """The votes lost in each rollback."""

    def save_image(self, uid: PeerID) -> None:
        """Take an image of the disk of *uid*, unless there already is an older image."""
        recent = self._cluster.servers[uid].disk.recent_images
        if recent:
            self._images.setdefault(uid, recent[-1])

    def roll_back(self, uid: PeerID, random_number: int) -> bool:
        """
        Roll back the disk of *uid* to the image from :meth:`save_image`, or else to a recent save.

        *random_number* selects the recent save.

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
        if image is current_image and earlier and random_number % 2:
            image = earlier[random_number // 2 % len(earlier)]
        if image is current_image:
            return False
        self._cluster.put_back(uid, *image)  # Overwrite the disk with the image.
        assert disk.rollback is not None
        # Find the last log entry on which the server may have voted. If the server has lost a disk
        # since the copy was made, its current disk may not show that entry. In that case, take the
        # highest entry on any server's disk.
        is_earlier_incarnation = image.state.birth != current_image.state.birth
        disks = [disk]
        if is_earlier_incarnation:
            disks = [server.disk for server in self._cluster.servers.values()]
        states = [current_image.state]
        states += [other.recent_images[-1].state for other in disks if other.recent_images]
        voted_links = [state.instance for state in states]
        voted_links += [vote.link for state in states for vote in state.early_votes]
        affected_links = range(image.state.instance, max(voted_links) + 1)
        self._lost_votes.append(_LostVotes(disk.rollback, affected_links))
        return True

    def explains(self, violation: InvariantViolation) -> bool:
        """
        Return whether a disk rollback explains *violation*.

        It does if two things hold. The rollback may have erased a server's votes on the log entry
        that the violation concerns. And that server then took part in the protocol without having
        noticed the rollback.
        """
        current_server = self._cluster.servers[self._cluster.acting]  # It handled the last event.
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
        counts = Counter[str]()
        for loss in self._lost_votes:
            rollback = loss.rollback
            if rollback.is_detected and rollback.has_run_undetected:
                counts["late"] += 1
            elif rollback.is_detected:
                counts["in time"] += 1
            elif rollback.has_run_undetected:
                counts["missed"] += 1
        return counts
