"""Milestones 1 to 5: one Paxos instance for each slot, and a key-value store on top."""

import random

from node import Body, Node, run


class Server(Node):
    def on_start(self, disk: Body) -> None:
        self.votes = disk
        self.round = disk.get("round", 0)
        self.majority = len(self.nodes) // 2 + 1
        self.log, self.slot, self.waiting = {}, 1, []
        self.ballot, self.promises, self.voters = None, {}, {}
        self.values, self.replies = {}, {}

    def on_request(self, client: str, body: Body) -> None:
        entry = {"client": client, **body}
        if entry not in self.waiting:
            self.waiting.append(entry)
            if len(self.waiting) == 1:
                self.begin_round()

    on_propose = on_read = on_write = on_cas = on_request

    def on_timer(self, name: str) -> None:
        self.begin_round()

    def begin_round(self) -> None:
        self.ballot = None
        if self.waiting:
            self.round = max(self.round, self.vote(self.slot)["promised"][0]) + 1
            self.save("round", self.round)
            self.ballot, self.promises = [self.round, self.name], {}
            self.broadcast({"type": "prepare", "slot": self.slot, "ballot": self.ballot})
            self.set_timer("retry", random.uniform(0.1, 0.3))

    def vote(self, slot: int) -> Body:
        return self.votes.setdefault(str(slot), {"promised": [0, ""], "accepted": None})

    def on_prepare(self, sender: str, body: Body) -> None:
        slot, vote = body["slot"], self.vote(body["slot"])
        if slot in self.log:
            self.send(sender, {"type": "chosen", "slot": slot, "entry": self.log[slot]})
        elif body["ballot"] >= vote["promised"]:
            vote["promised"] = body["ballot"]
            self.save(str(slot), vote)
            self.send(sender, {**body, "type": "promise", "last": vote["accepted"]})

    def on_promise(self, sender: str, body: Body) -> None:
        if body["ballot"] != self.ballot or len(self.promises) >= self.majority:
            return
        self.promises[sender] = body["last"]
        if len(self.promises) == self.majority:
            reported = [last for last in self.promises.values() if last is not None]
            entry = max(reported, key=lambda last: last[0])[1] if reported else self.waiting[0]
            proposal = {"slot": self.slot, "ballot": self.ballot, "entry": entry}
            self.broadcast({"type": "accept", **proposal})

    def on_accept(self, sender: str, body: Body) -> None:
        vote = self.vote(body["slot"])
        if body["ballot"] >= vote["promised"]:
            vote["promised"], vote["accepted"] = body["ballot"], [body["ballot"], body["entry"]]
            self.save(str(body["slot"]), vote)
            self.send(sender, {**body, "type": "accepted"})

    def on_accepted(self, sender: str, body: Body) -> None:
        voters = self.voters.setdefault((body["slot"], *body["ballot"]), set())
        voters.add(sender)
        if len(voters) == self.majority:
            self.broadcast({"type": "chosen", "slot": body["slot"], "entry": body["entry"]})

    def on_chosen(self, sender: str, body: Body) -> None:
        self.log[body["slot"]] = body["entry"]
        if self.slot in self.log:
            while self.slot in self.log:
                self.apply(self.slot, self.log[self.slot])
                self.slot += 1
            self.begin_round()

    def apply(self, slot: int, entry: Body) -> None:
        if entry["type"] == "propose":
            self.decided(slot, entry["value"])
        else:
            request = (entry["client"], entry["msg_id"])
            if request not in self.replies:
                self.replies[request] = self.execute(entry)
            if entry in self.waiting:
                self.reply(entry["client"], entry, self.replies[request])
        if entry in self.waiting:
            self.waiting.remove(entry)

    def execute(self, entry: Body) -> Body:
        kind, key = entry["type"], entry["key"]
        if kind != "write" and key not in self.values:
            return {"type": "error", "code": 20}
        if kind == "read":
            return {"type": "read_ok", "value": self.values[key]}
        if kind == "cas" and self.values[key] != entry["from"]:
            return {"type": "error", "code": 22}
        self.values[key] = entry["to" if kind == "cas" else "value"]
        return {"type": f"{kind}_ok"}


if __name__ == "__main__":
    run(Server)
