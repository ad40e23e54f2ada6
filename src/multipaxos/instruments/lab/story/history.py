"""The history that a picture needs and no disk records."""

from collections.abc import Callable, Mapping
from typing import Any, TypeAlias

from multipaxos.instruments.lab.story.words import word_of
from multipaxos.trace import TraceEvent

Fields: TypeAlias = Mapping[str, Any]


class History:
    """
    Folds the events of a trace.

    State: *lists* holds what each server has learned, by slot, and *choices* what was chosen.
    *asked* holds the proposal numbers in use, by slot. *leases* holds the newest lease that each
    server knows of: its master, start and end. *wiped* are the servers that lost their disks, and
    *voteless* those that may not vote yet. *answered* holds the requests answered since the set was
    last cleared. *waits* maps each request to its server, unless that has crashed, and
    *chosen_before* to the newest slot chosen before it was made.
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
        self._rates: dict[str, float] = {}

    def see(self, event: TraceEvent) -> None:
        """Apply *event* if it is relevant."""
        see = _SEES.get(event.kind)
        if see is not None:
            see(self, event, event.fields)

    def _saved(self, event: TraceEvent, fields: Fields) -> None:
        for decided in fields["decided"]:
            self._learn(event.server, decided["number"], decided["link"])

    def _learned(self, event: TraceEvent, fields: Fields) -> None:
        self._learn(event.server, fields["instance"], fields["link"])

    def _learn(self, uid: str, slot: int, link: object) -> None:
        if slot > 0:
            self.lists.setdefault(uid, {})[slot] = word_of(link)

    def _wiped(self, event: TraceEvent, _fields: Fields) -> None:
        self.lists.pop(event.server, None)
        self.wiped.add(event.server)
        self.voteless.add(event.server)

    def _votes(self, event: TraceEvent, _fields: Fields) -> None:
        self.voteless.discard(event.server)

    def _chosen(self, _event: TraceEvent, fields: Fields) -> None:
        choice = {
            "slot": fields["instance"],
            "value": word_of(fields["value"]),
            "number": str(fields["proposal_id"]),
            "by": list(fields["acceptors"]),
        }
        self.choices.append(choice)

    def _sent(self, _event: TraceEvent, fields: Fields) -> None:
        message = fields["message"]
        numbers = self.asked.setdefault(fields["instance"], [])
        if message["type"] == "Prepare" and message["proposal_id"] not in numbers:
            numbers.append(message["proposal_id"])

    def _lease(self, event: TraceEvent, fields: Fields) -> None:
        master = fields.get("master", event.server)
        self.leases[event.server] = (master, fields["from"], fields["until"])

    def _clock_rate(self, event: TraceEvent, fields: Fields) -> None:
        slower = self._rates.get(event.server, 1.0) / fields["rate"]
        self._rates[event.server] = fields["rate"]
        if event.server in self.leases:
            # The same share of the lease is left, but it now runs out at the new rate.
            master, *span = self.leases[event.server]
            begun, ends = (event.seconds + (at - event.seconds) * slower for at in span)
            self.leases[event.server] = (master, begun, ends)

    def _crashed(self, event: TraceEvent, _fields: Fields) -> None:
        self.leases.pop(event.server, None)
        self.waits = {request: uid for request, uid in self.waits.items() if uid != event.server}

    def _called(self, event: TraceEvent, fields: Fields) -> None:
        self.waits[fields["request"]] = event.server
        slots = (choice["slot"] for choice in self.choices)
        self.chosen_before.setdefault(fields["request"], max(slots, default=0))

    def _returned(self, _event: TraceEvent, fields: Fields) -> None:
        self.answered.add(fields["request"])


# ruff: disable[SLF001]
_SEES: Mapping[str, Callable[[History, TraceEvent, Fields], None]] = {
    "saved": History._saved,
    "resolved": History._learned,
    "learned": History._learned,
    "wiped": History._wiped,
    "chosen": History._chosen,
    "sent": History._sent,
    "lease began": History._lease,
    "foreign lease": History._lease,
    "clock rate": History._clock_rate,
    "crashed": History._crashed,
    "rejoined": History._votes,
    "promised": History._votes,
    "called": History._called,
    "returned": History._returned,
}
# ruff: enable[SLF001]
