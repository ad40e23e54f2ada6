"""A store with Raft and without a disk: a leader that sends heartbeats, for the aimed faults."""

import random

from node import Body, Node, run


class Server(Node):
    def on_start(self, disk: Body) -> None:
        self.peers = [name for name in self.nodes if name != self.name]
        self.term, self.voted_for, self.votes, self.leader = 0, None, set(), None
        self.log, self.committed, self.values = [[0, None]], 0, {}
        self.wait()

    def wait(self) -> None:
        self.set_timer("election", random.uniform(0.5, 1))

    def is_current(self, body: Body) -> bool:
        if body["term"] > self.term:
            self.term, self.voted_for, self.votes, self.leader = body["term"], None, set(), None
        return body["term"] == self.term

    def on_timer(self, name: str) -> None:
        if name == "heartbeat":
            self.replicate()
            return
        self.wait()
        if self.leader != self.name:
            self.is_current({"term": self.term + 1})
            self.voted_for, self.votes = self.name, {self.name}
            for peer in self.peers:
                self.send(peer, {"type": "elect", "term": self.term, "last": self.last()})

    def last(self) -> list[int]:
        return [self.log[-1][0], len(self.log)]

    def on_elect(self, sender: str, body: Body) -> None:
        if self.is_current(body) and not self.voted_for and body["last"] >= self.last():
            self.voted_for = sender
            self.wait()
            self.send(sender, {"type": "vote", "term": self.term})

    def on_vote(self, sender: str, body: Body) -> None:
        if self.is_current(body) and self.votes and not self.leader:
            self.votes.add(sender)
            if 2 * len(self.votes) > len(self.nodes):
                self.leader, self.asked = self.name, {}
                self.next = dict.fromkeys(self.peers, len(self.log))
                self.match = dict.fromkeys(self.peers, 0)
                self.replicate()

    def replicate(self) -> None:
        if self.leader == self.name:
            self.set_timer("heartbeat", 0.1)
            for peer, place in self.next.items():
                body = {"type": "append", "term": self.term, "committed": self.committed}
                self.send(peer, body | {"after": place - 1, "entries": self.log[place - 1 :]})

    def on_append(self, sender: str, body: Body) -> None:
        after, entries = body["after"], body["entries"]
        fits = self.is_current(body) and self.log[after : after + 1] == entries[:1]
        if body["term"] == self.term:
            self.leader = sender
            self.wait()
        if fits:
            if self.log[after : after + len(entries)] != entries:
                self.log[after:] = entries
            after += len(entries) - 1
            self.apply(min(body["committed"], after))
        self.send(sender, {"type": "appended", "term": self.term, "fits": fits, "to": after})

    def on_appended(self, sender: str, body: Body) -> None:
        if not self.is_current(body) or self.leader != self.name:
            return
        if body["fits"]:
            self.match[sender] = max(self.match[sender], body["to"])
        self.next[sender] = max(self.match[sender] + 1, min(self.next[sender], body["to"]))
        self.next[sender] = min(self.next[sender], len(self.log))
        place = sorted([len(self.log) - 1, *self.match.values()])[(len(self.nodes) - 1) // 2]
        if place < len(self.log) and self.log[place][0] == self.term:
            self.apply(place)

    def on_request(self, client: str, body: Body) -> None:
        if self.leader == self.name:
            self.asked[len(self.log)] = client, body
            self.log.append([self.term, body])
            self.replicate()
        elif self.leader:
            name, self.name = self.name, client  # So the leader answers the client.
            self.send(self.leader, body)
            self.name = name

    on_read = on_write = on_cas = on_request

    def apply(self, place: int) -> None:
        for slot in range(self.committed + 1, place + 1):
            self.committed, reply = slot, self.execute(self.log[slot][1])
            if self.leader == self.name and slot in self.asked:
                self.reply(*self.asked.pop(slot), reply)

    def execute(self, body: Body) -> Body:
        held = self.values.get(body["key"])
        if body["type"] == "read":
            return {"type": "read_ok", "value": held}
        if body["type"] == "cas" and held != body["from"]:
            return {"type": "error", "code": 22}
        self.values[body["key"]] = body.get("value", body.get("to"))
        return {"type": body["type"] + "_ok"}


if __name__ == "__main__":
    run(Server)
