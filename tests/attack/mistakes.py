"""
Classic Paxos bugs, each as a text edit of a correct program in ``solutions/``.

``multipaxos attack`` must find each bug at the given milestone of the course.
"""

from typing import NamedTuple


class Mistake(NamedTuple):
    """Replacing each key of *edits* by its value makes *solution* fail run number *failing_run*."""

    milestone: int
    failing_run: int
    edits: dict[str, str]
    solution: str = "one_value.py"


SAVE_VOTE = '        self.save("accepted", self.accepted)\n'
SAVE_RAISED_PROMISE = 'self.save("promised", body["ballot"])'
SET_TIMER = 'self.set_timer("retry", random.uniform(0.1, 0.3))'
BROADCAST_VOTE = '        self.broadcast({**body, "type": "accepted"})\n'
SAVE_BALLOT = '        self.save("ballot", self.accepted[0])\n'
SAVE_VALUE = '        self.save("value", self.accepted[1])\n'
LOAD_VOTE = 'disk.get("accepted")'
LOAD_BOTH = '[disk["ballot"], disk["value"]] if {"ballot", "value"} <= {*disk} else None'
REPORT = '            self.decided(1, body["value"])\n'
SAVE_DECIDED = '            self.save("decided", True)\n'
LOAD_DECIDED = {"self.is_decided = False": 'self.is_decided = "decided" in disk'}

MISTAKES = {
    "own value although one was reported": Mistake(
        1, 3, {"max(reported)[1] if reported else self.value": "self.value"}
    ),
    "any reported value, not the highest": Mistake(2, 16, {"max(reported)[1]": "reported[0][1]"}),
    "accept not compared with the promise": Mistake(
        1, 9, {'if body["ballot"] < self.promised:': "if False:"}
    ),
    "promise not recorded": Mistake(1, 9, {'    self.promised = body["ballot"]\n': "    pass\n"}),
    "half counts as a majority": Mistake(
        1, 283, {"len(self.nodes) // 2 + 1": "(len(self.nodes) + 1) // 2"}
    ),
    "duplicated promise counted twice": Mistake(
        2, 102, {"self.promises[sender] =": "self.promises[len(self.promises)] ="}
    ),
    "duplicated vote counted twice": Mistake(2, 35, {"if sender not in voters:": "if True:"}),
    "no retransmission": Mistake(2, 2, {SET_TIMER: "pass"}),
    "restart forgets the promise": Mistake(3, 464, {'disk.get("promised", [0, ""])': '[0, ""]'}),
    "saved after the message left": Mistake(
        3, 5, {SAVE_VOTE + BROADCAST_VOTE: BROADCAST_VOTE + SAVE_VOTE}
    ),
    "retry applied twice": Mistake(
        5, 13, {"if request not in self.replies:": "if True:"}, "store.py"
    ),
    "number reused after a restart": Mistake(
        3, 51, {'disk.get("round", 0)': "0", "max(self.round, self.promised[0])": "self.round"}
    ),
    "promise from before a crash counted": Mistake(
        3,
        620,
        {
            'disk.get("round", 0)': "0",
            "max(self.round, self.promised[0])": "self.round",
            ">= self.promised:": "> self.promised:",
        },
    ),
    "restart forgets the accepted value": Mistake(3, 30, {'disk.get("accepted")': "None"}),
    "promise of an older round counted": Mistake(2, 59, {'body["ballot"] != self.ballot or ': ""}),
    "votes of different rounds added up": Mistake(2, 14, {'tuple(body["ballot"])': "0"}),
    "empty value taken for none": Mistake(1, 64, {"if last is not None": "if last and last[1]"}),
    "accepting does not raise the promise": Mistake(
        2,
        149,
        {
            'self.promised, self.accepted = body["ballot"], [': "self.accepted = [",
            SAVE_RAISED_PROMISE: "pass",
        },
    ),
    "promise not saved on accept": Mistake(3, 7, {SAVE_RAISED_PROMISE: "pass"}),
    "one ballot for all servers": Mistake(1, 4, {"[self.round, self.name]": '[self.round, ""]'}),
    "late promise changes the value": Mistake(
        2,
        124,
        {" or len(self.promises) >= self.majority": "", "== self.majority": ">= self.majority"},
    ),
    "read answered from the local copy": Mistake(
        5,
        1,
        {
            "on_propose = on_read = on_write = on_cas = on_request": (
                "on_propose = on_write = on_cas = on_request\n"
                "    on_read = lambda self, client, body: "
                "self.reply(client, body, self.execute(body))"
            )
        },
        "store.py",
    ),
    "leader leaves gaps": Mistake(
        6,
        16,
        {
            "self.propose(highest.get(slot, NOOP))": (
                "self.propose(highest[slot]) if slot in highest else "
                'setattr(self, "next_slot", slot + 1)'
            )
        },
        "leader.py",
    ),
    "prepare not answered": Mistake(1, 1, {">= self.promised:": "<= self.promised:"}),
    "prepare not sent to oneself": Mistake(
        3,
        3,
        {
            'self.broadcast({"type": "prepare",': (
                'for to in sorted({*self.nodes} - {self.name}): self.send(to, {"type": "prepare",'
            )
        },
    ),
    "promise sent to oneself": Mistake(1, 1, {"self.send(sender,": "self.send(self.name,"}),
    "accept never sent": Mistake(1, 1, {"== self.majority": "> self.majority"}),
    "accept not answered": Mistake(1, 1, {"< self.promised:": "<= self.promised:"}),
    "vote sent only to the proposer": Mistake(
        1, 2, {"self.broadcast({**body,": "self.send(sender, {**body,", SET_TIMER: "pass"}
    ),
    "vote carries another value": Mistake(
        1, 2, {'"type": "accepted"}': '"type": "accepted", "value": self.value or body["value"]}'}
    ),
    "waits for every vote": Mistake(3, 2, {"len(voters) >= self.majority": "len(voters) == 3"}),
    "timer does nothing": Mistake(
        2, 2, {"str) -> None:\n        self.begin_round()": "str): pass"}
    ),
    "timer too short": Mistake(2, 1, {"uniform(0.1, 0.3)": "uniform(0.001, 0.002)"}),
    "timer too long": Mistake(2, 2, {"uniform(0.1, 0.3)": "uniform(100, 300)"}),
    "round never rises": Mistake(2, 4, {"max(self.round, self.promised[0]) + 1": "1"}),
    "first vote kept": Mistake(
        2,
        37,
        {'[body["ballot"], body["value"]]': 'self.accepted or [body["ballot"], body["value"]]'},
    ),
    "vote reported under the promised ballot": Mistake(
        2,
        26,
        {'"last": self.accepted': '"last": self.accepted and [self.promised, self.accepted[1]]'},
    ),
    "value dropped after losing its slot": Mistake(
        4, 1, {"self.waiting.remove(entry)": "pass\n        del self.waiting[:1]"}, "store.py"
    ),
    "slots share their state": Mistake(
        4, 1, {"setdefault(str(slot),": 'setdefault("1",'}, "store.py"
    ),
    "slot reported off by one": Mistake(4, 1, {"decided(slot,": "decided(slot + 1,"}, "store.py"),
    "own entry announced": Mistake(
        4, 2, {'"entry": body["entry"]}': '"entry": [*self.waiting, body["entry"]][0]}'}, "store.py"
    ),
    "announced on the first vote": Mistake(
        5, 16, {"len(voters) == self.majority": "len(voters) == 1"}, "store.py"
    ),
    "unknown slots skipped": Mistake(
        5,
        7,
        {"if self.slot in": 'self.slot = max(self.slot, body["slot"])\n        if self.slot in'},
        "store.py",
    ),
    "client never answered": Mistake(5, 1, {'self.reply(entry["client"],': "(0,"}, "store.py"),
    "msg_id taken for unique": Mistake(
        5, 1, {'(entry["client"], entry["msg_id"])': 'entry["msg_id"]'}, "store.py"
    ),
    "zero taken for missing": Mistake(
        5, 1, {"key not in self.values": "self.values.get(key, 0) == 0"}, "store.py"
    ),
    "write never stored": Mistake(
        5, 1, {"        self.values[key] = entry": "        _ = entry"}, "store.py"
    ),
    "write never overwrites": Mistake(
        5,
        2,
        {"self.values[key] =": 'if kind == "cas" or key not in self.values: self.values[key] ='},
        "store.py",
    ),
    "leader ignores the reported votes": Mistake(
        6, 5, {"highest.get(slot, NOOP)": "NOOP"}, "leader.py"
    ),
    "ballot saved before its value": Mistake(
        3, 35, {SAVE_VOTE: SAVE_BALLOT + SAVE_VALUE, LOAD_VOTE: LOAD_BOTH}
    ),
    "ballot loaded without its value": Mistake(
        3,
        5,
        {
            SAVE_VOTE: SAVE_BALLOT + SAVE_VALUE,
            LOAD_VOTE: '[disk["ballot"], disk.get("value")] if "ballot" in disk else None',
            "max(reported)": "max(reported, key=lambda last: last[0])",
        },
    ),
    "empty proposal ignored": Mistake(
        1, 20, {"if self.value is None and": 'if body["value"] and self.value is None and'}
    ),
    "decision saved, and then never reported": Mistake(
        3, 2, {REPORT: SAVE_DECIDED + REPORT, **LOAD_DECIDED}
    ),
    "decision not reported again": Mistake(3, 2, {REPORT: REPORT + SAVE_DECIDED, **LOAD_DECIDED}),
    "slot saved, and then never reported": Mistake(
        4,
        2,
        {
            "self.apply(self.slot, self.log[self.slot])": (
                'self.save("applied", [self.slot, self.log[self.slot]]); '
                "self.apply(self.slot, self.log[self.slot])"
            ),
            "{}, 1, []": '{}, disk.get("applied", [0])[0] + 1, []',
        },
        "store.py",
    ),
    "forwarded request never retried": Mistake(
        6, 5, {"if len(self.waiting) == 1:": "if not self.promised[1]:"}, "leader.py"
    ),
}
