"""The history that a picture needs and no disk records."""

from multipaxos.instruments.lab.explain.folding import take
from multipaxos.instruments.lab.explain.state import ClusterState
from multipaxos.instruments.lab.story.words import word_of
from multipaxos.trace import TraceEvent
from multipaxos.trace.words.events import Fields


class History:
    """
    Adds to the lab's knowledge of the *cluster* what only the story draws.

    State: *lists* holds what each server has learned, by slot. *leases* holds the newest lease that
    each server knows of: its master and length. *wiped* are the servers that lost their disks,
    and *voteless* those that may not vote yet. *answered* holds the requests answered since the set
    was last cleared. *chosen_before* has the newest slot chosen before each request was made.
    """

    def __init__(self) -> None:
        """Begin without a past."""
        self.cluster = ClusterState(())
        self.lists: dict[str, dict[int, str]] = {}
        self.leases: dict[str, tuple[str, float]] = {}
        self.wiped: set[str] = set()
        self.voteless: set[str] = set()
        self.answered: set[str] = set()
        self.chosen_before: dict[str, int] = {}

    @property
    def choices(self) -> list[Fields]:
        """What was chosen: the slot, the value, its number, and by whom."""
        return [
            {
                "slot": c.link,
                "value": word_of(c.value),
                "number": c.proposal_id,
                "by": [*c.acceptors],
            }
            for c in self.cluster.choices
        ]

    def see(self, event: TraceEvent, place: int) -> None:
        """Apply *event*, which is at index *place*."""
        uid, fields = event.server, event.fields
        take(self.cluster, event, place)
        self._see_learning(event.kind, uid, fields)
        match event.kind:
            case "wiped":
                self.lists.pop(uid, None)
                self.wiped.add(uid)
                self.voteless.add(uid)
            case "rejoined" | "promised":
                self.voteless.discard(uid)
            case "lease began" | "foreign lease":
                self.leases[uid] = (fields.get("master", uid), fields["seconds"])
            case "crashed":
                self.leases.pop(uid, None)
            case "called":
                self.chosen_before.setdefault(
                    fields["request"], max(self.cluster.chosen, default=0)
                )
            case "returned":
                self.answered.add(fields["request"])

    def _see_learning(self, kind: str, uid: str, fields: Fields) -> None:
        match kind:
            case "saved":
                for decided in fields["decided"]:
                    self._learn(uid, decided["number"], decided["link"])
            case "resolved" | "learned":
                self._learn(uid, fields["instance"], fields["link"])
            case "caught up":
                skipped = (one for one in self.choices if one["slot"] < fields["instance"])
                self.lists.setdefault(uid, {}).update((c["slot"], c["value"]) for c in skipped)

    def _learn(self, uid: str, slot: int, link: object) -> None:
        if slot > 0:
            self.lists.setdefault(uid, {})[slot] = word_of(link)
