"""The history that a picture needs and no disk records."""

from multipaxos.instruments.lab.story.words import word_of
from multipaxos.trace import TraceEvent
from multipaxos.trace.words.events import Fields


def round_of(event: Fields) -> tuple[int, str]:
    """Return the slot and the number of the message in *event*."""
    return event["instance"], event["message"]["proposal_id"]


class History:
    """
    Folds the events of a trace.

    State: *lists* holds what each server has learned, by slot, and *choices* what was chosen.
    *asked* holds the proposal numbers in use, by slot. *leases* holds the newest lease that each
    server knows of: its master, start and end. *wiped* are the servers that lost their disks, and
    *voteless* those that may not vote yet. *answered* holds the requests answered since the set was
    last cleared. *waits* maps each request to its server, unless that has crashed, and
    *chosen_before* to the newest slot chosen before it was made. *grounds* holds the promises
    that each proposal was based on, by slot and number.
    """

    def __init__(self) -> None:
        """Begin without a past."""
        self.lists: dict[str, dict[int, str]] = {}
        self.choices: list[Fields] = []
        self.asked: dict[int, list[str]] = {}
        self.leases: dict[str, tuple[str, float, float]] = {}
        self.wiped: set[str] = set()
        self.voteless: set[str] = set()
        self.waits: dict[str, str] = {}
        self.answered: set[str] = set()
        self.chosen_before: dict[str, int] = {}
        self.grounds: dict[tuple[int, str], list[Fields]] = {}
        self._promises: list[Fields] = []
        self._rates: dict[str, float] = {}

    def see(self, event: TraceEvent) -> None:
        """Apply *event* if it is relevant."""
        uid, fields = event.server, event.fields
        self._see_decisions(event.kind, uid, fields)
        match event.kind:
            case "wiped":
                self.lists.pop(uid, None)
                self.wiped.add(uid)
                self.voteless.add(uid)
            case "rejoined" | "promised":
                self.voteless.discard(uid)
            case "lease began" | "foreign lease":
                self.leases[uid] = (fields.get("master", uid), fields["from"], fields["until"])
            case "clock rate":
                self._clock_rate(event, fields)
            case "crashed":
                self.leases.pop(uid, None)
                self.waits = {request: at for request, at in self.waits.items() if at != uid}
            case "called":
                self.waits[fields["request"]] = uid
                slots = (choice["slot"] for choice in self.choices)
                self.chosen_before.setdefault(fields["request"], max(slots, default=0))
            case "returned":
                self.answered.add(fields["request"])

    def _see_decisions(self, kind: str, uid: str, fields: Fields) -> None:
        match kind:
            case "saved":
                for decided in fields["decided"]:
                    self._learn(uid, decided["number"], decided["link"])
            case "resolved" | "learned":
                self._learn(uid, fields["instance"], fields["link"])
            case "caught up":
                skipped = (one for one in self.choices if one["slot"] < fields["instance"])
                self.lists.setdefault(uid, {}).update((c["slot"], c["value"]) for c in skipped)
            case "chosen":
                choice = {"slot": fields["instance"], "value": word_of(fields["value"])}
                by = {"number": fields["proposal_id"], "by": list(fields["acceptors"])}
                self.choices.append(choice | by)
            case "delivered" if fields["message"]["type"] == "Promise":
                self._promises.append(fields)
            case "sent" if fields["message"]["type"] == "Accept":
                key = round_of(fields)
                grounds = [one["message"] for one in self._promises if round_of(one) == key]
                self.grounds.setdefault(key, grounds)
            case "sent" if fields["message"]["type"] == "Prepare":
                numbers = self.asked.setdefault(fields["instance"], [])
                if fields["message"]["proposal_id"] not in numbers:
                    numbers.append(fields["message"]["proposal_id"])

    def _learn(self, uid: str, slot: int, link: object) -> None:
        if slot > 0:
            self.lists.setdefault(uid, {})[slot] = word_of(link)

    def _clock_rate(self, event: TraceEvent, fields: Fields) -> None:
        slower = self._rates.get(event.server, 1.0) / fields["rate"]
        self._rates[event.server] = fields["rate"]
        if event.server in self.leases:
            # The same share of the lease is left, but it now runs out at the new rate.
            master, *span = self.leases[event.server]
            begun, ends = (event.seconds + (at - event.seconds) * slower for at in span)
            self.leases[event.server] = (master, begun, ends)
