// Milestones 1 to 5: one Paxos instance for each slot, and a key-value store on top.
"use strict";

const { Node, run } = require("./node.cjs");

const idOf = (entry) => `${entry.client}/${entry.msg_id}`;

class Server extends Node {
  on_start(disk) {
    this.votes = disk;
    this.round = disk.round ?? 0;
    this.majority = Math.floor(this.nodes.length / 2) + 1;
    Object.assign(this, { log: {}, slot: 1, waiting: new Map(), ballot: null, values: {}, replies: {} });
  }

  on_propose(client, body) {
    const entry = { client, ...body };
    this.waiting.set(idOf(entry), entry);
    if (this.ballot === null) this.on_timer();
  }
  on_read = this.on_propose;
  on_write = this.on_propose;
  on_cas = this.on_propose;

  on_timer() {
    this.ballot = null;
    if (this.waiting.size === 0) return;
    this.round = Math.max(this.round, Math.floor(this.vote(this.slot).promised / 10)) + 1;
    this.save("round", this.round);
    this.ballot = 10 * this.round + this.nodes.indexOf(this.name);
    this.promises = new Map();
    this.voters = new Set();
    this.broadcast({ type: "prepare", slot: this.slot, ballot: this.ballot });
    this.set_timer("retry", 0.1 + 0.2 * Math.random());
  }

  vote(slot) {
    return (this.votes[slot] ??= { promised: 0, ballot: 0, entry: null });
  }

  on_prepare(sender, { slot, ballot }) {
    const vote = this.vote(slot);
    if (slot in this.log) {
      this.send(sender, { type: "chosen", slot, entry: this.log[slot] });
    } else if (ballot >= vote.promised) {
      vote.promised = ballot;
      this.save(String(slot), vote);
      this.send(sender, { type: "promise", ballot, vote });
    }
  }

  on_promise(sender, { ballot, vote }) {
    if (ballot !== this.ballot || this.promises.size >= this.majority) return;
    this.promises.set(sender, vote);
    if (this.promises.size < this.majority) return;
    const highest = [...this.promises.values()].sort((a, b) => b.ballot - a.ballot)[0];
    this.entry = highest.entry ?? this.waiting.values().next().value;
    this.broadcast({ type: "accept", slot: this.slot, ballot, entry: this.entry });
  }

  on_accept(sender, { slot, ballot, entry }) {
    if (ballot < this.vote(slot).promised) return;
    this.votes[slot] = { promised: ballot, ballot, entry };
    this.save(String(slot), this.votes[slot]);
    this.send(sender, { type: "accepted", ballot });
  }

  on_accepted(sender, { ballot }) {
    if (ballot === this.ballot && this.voters.add(sender).size === this.majority) {
      this.broadcast({ type: "chosen", slot: this.slot, entry: this.entry });
    }
  }

  on_chosen(sender, { slot, entry }) {
    this.log[slot] = entry;
    if (slot !== this.slot) return;
    for (; this.slot in this.log; this.slot++) this.apply(this.slot, this.log[this.slot]);
    this.on_timer();
  }

  apply(slot, entry) {
    const wasAsked = this.waiting.delete(idOf(entry));
    if (entry.type === "propose") return this.decided(slot, entry.value);
    const reply = (this.replies[idOf(entry)] ??= this.execute(entry));
    if (wasAsked) this.reply(entry.client, entry, reply);
  }

  execute({ type, key, value, from, to }) {
    if (type !== "write" && !(key in this.values)) return { type: "error", code: 20 };
    if (type === "read") return { type: "read_ok", value: this.values[key] };
    if (type === "cas" && this.values[key] !== from) return { type: "error", code: 22 };
    this.values[key] = type === "cas" ? to : value;
    return { type: `${type}_ok` };
  }
}

run(Server);
