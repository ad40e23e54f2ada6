"""Milestones 1 to 3: single-decree Paxos."""

import random

from node import Body, Node, run


class Server(Node):
    def on_start(self, disk: Body) -> None:
        self.promised = disk.get("promised", [0, ""])
        self.accepted = disk.get("accepted")
        self.round = disk.get("round", 0)
        self.ballot = self.value = None
        self.promises, self.votes = {}, {}
        self.is_decided = False
        self.majority = len(self.nodes) // 2 + 1

    def on_propose(self, client: str, body: Body) -> None:
        if self.value is None and not self.is_decided:
            self.value = body["value"]
            self.begin_round()

    def on_timer(self, name: str) -> None:
        self.begin_round()

    def begin_round(self) -> None:
        self.round = max(self.round, self.promised[0]) + 1
        self.save("round", self.round)
        self.ballot, self.promises = [self.round, self.name], {}
        self.broadcast({"type": "prepare", "ballot": self.ballot})
        self.set_timer("retry", random.uniform(0.1, 0.3))

    def on_prepare(self, sender: str, body: Body) -> None:
        if body["ballot"] >= self.promised:
            self.promised = body["ballot"]
            self.save("promised", self.promised)
            self.send(sender, {"type": "promise", "ballot": body["ballot"], "last": self.accepted})

    def on_promise(self, sender: str, body: Body) -> None:
        if body["ballot"] != self.ballot or len(self.promises) >= self.majority:
            return
        self.promises[sender] = body["last"]
        if len(self.promises) == self.majority:
            reported = [last for last in self.promises.values() if last is not None]
            value = max(reported)[1] if reported else self.value
            self.broadcast({"type": "accept", "ballot": self.ballot, "value": value})

    def on_accept(self, sender: str, body: Body) -> None:
        if body["ballot"] < self.promised:
            return
        self.promised, self.accepted = body["ballot"], [body["ballot"], body["value"]]
        self.save("promised", body["ballot"])
        self.save("accepted", self.accepted)
        self.broadcast({**body, "type": "accepted"})

    def on_accepted(self, sender: str, body: Body) -> None:
        voters = self.votes.setdefault(tuple(body["ballot"]), [])
        if sender not in voters:
            voters.append(sender)
        if len(voters) >= self.majority:
            self.is_decided = True
            self.decided(1, body["value"])
            self.cancel_timer("retry")


if __name__ == "__main__":
    run(Server)
