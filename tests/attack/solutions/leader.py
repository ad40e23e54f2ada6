"""All milestones: the store with a leader, whose phase 1 covers every slot."""

import random

from node import Body, run

import store

NOOP = {"type": "propose", "value": None}


class Server(store.Server):
    def on_start(self, disk: Body) -> None:
        super().on_start(disk)
        self.promised = disk.get("promised", [0, ""])
        self.accepted = {int(slot): vote for slot, vote in disk.items() if slot.isdigit()}
        self.proposed = None  # By slot, while this server leads.

    def on_request(self, client: str, body: Body) -> None:
        entry = {"client": client, **body}
        if entry not in self.waiting:
            self.waiting.append(entry)
            self.send(self.promised[1] or self.name, {"type": "forward", "entry": entry})
            if len(self.waiting) == 1:
                self.set_timer("retry", random.uniform(0.1, 0.3))

    on_propose = on_read = on_write = on_cas = on_request

    def begin_round(self) -> None:
        """Begin no round when a slot is decided; only give the leader more time."""
        self.set_timer("retry", random.uniform(0.1, 0.3))

    def on_timer(self, name: str) -> None:
        if self.waiting:
            self.round = max(self.round, self.promised[0]) + 1
            self.save("round", self.round)
            self.ballot, self.promises, self.proposed = [self.round, self.name], {}, None
            self.broadcast({"type": "prepare", "slot": self.slot, "ballot": self.ballot})
            self.set_timer("retry", random.uniform(0.1, 0.3))

    def promise(self, ballot: list) -> bool:
        if ballot > self.promised:
            self.promised = ballot
            self.save("promised", ballot)
        return ballot == self.promised

    def on_prepare(self, sender: str, body: Body) -> None:
        if self.promise(body["ballot"]):
            votes = [[slot, *vote] for slot, vote in self.accepted.items() if slot >= body["slot"]]
            self.send(sender, {**body, "type": "promise", "votes": votes})

    def on_promise(self, sender: str, body: Body) -> None:
        if body["ballot"] != self.ballot or self.proposed is not None:
            return
        self.promises[sender] = body["votes"]
        if len(self.promises) == self.majority:
            votes = [vote for votes in self.promises.values() for vote in votes]
            highest = {slot: entry for slot, _, entry in sorted(votes, key=lambda vote: vote[1])}
            self.proposed, self.next_slot = {}, body["slot"]
            for slot in range(body["slot"], max(highest, default=0) + 1):
                self.propose(highest.get(slot, NOOP))
            for entry in self.waiting:
                self.propose(entry)

    def on_forward(self, sender: str, body: Body) -> None:
        if self.proposed is not None:
            self.propose(body["entry"])

    def propose(self, entry: Body) -> None:
        slot, self.next_slot = self.next_slot, self.next_slot + 1
        self.proposed[slot] = entry
        self.broadcast({"type": "accept", "slot": slot, "ballot": self.ballot, "entry": entry})

    def on_accept(self, sender: str, body: Body) -> None:
        if self.promise(body["ballot"]):
            self.accepted[body["slot"]] = [body["ballot"], body["entry"]]
            self.save(str(body["slot"]), self.accepted[body["slot"]])
            self.send(sender, {**body, "type": "accepted"})

    def on_accepted(self, sender: str, body: Body) -> None:
        super().on_accepted(sender, body)
        if len(self.voters[body["slot"], *body["ballot"]]) == self.majority:
            self.on_chosen(sender, body)


if __name__ == "__main__":
    run(Server)
