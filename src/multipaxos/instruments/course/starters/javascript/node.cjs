// The plumbing between your server and `multipaxos attack`. You need not change it.
"use strict";

const readline = require("node:readline");

let output = "";

/**
 * One server. Keep all state in this object: a crash replaces it with a new one.
 *
 * A message of the type "prepare" calls `on_prepare(sender, body)`, and so on. `name` is this
 * server's name, `nodes` lists all servers including it, and `now` is its clock, in seconds.
 * A method must finish its work before it returns: no promises, no setTimeout.
 */
class Node {
  /** Set up the state. `disk` holds what this server has saved; at first it is empty. */
  on_start(disk) {}

  /** React to the timer `name`. */
  on_timer(name) {}

  /** Send `body`, which needs a `type`. It travels as JSON, so write null, not undefined. */
  send(receiver, body) {
    if (typeof receiver !== "string") {
      throw new Error(`The receiver must be a name such as "n2", not ${JSON.stringify(receiver)}.`);
    }
    if (body?.type === undefined) {
      throw new Error(`A message must be an object with a "type", not ${JSON.stringify(body)}.`);
    }
    output += JSON.stringify({ src: this.name, dest: receiver, body }) + "\n";
  }

  /** Send `body` to every server, including this one. */
  broadcast(body) {
    for (const receiver of this.nodes) this.send(receiver, body);
  }

  /** Answer the `request` of `client` with `body`. */
  reply(client, request, body) {
    this.send(client, { ...body, in_reply_to: request.msg_id });
  }

  /** Report that `slot` holds `value`. Slots count from 1. */
  decided(slot, value) {
    if (value === undefined) throw new Error(`You decided undefined in slot ${slot}.`);
    this.send("attack", { type: "decided", slot, value });
  }

  /** Call `on_timer(name)` once, in `seconds` or later. This replaces a timer of that name. */
  set_timer(name, seconds) {
    this.send("attack", { type: "set_timer", name, seconds });
  }

  /** Cancel the timer `name`, if it is set. */
  cancel_timer(name) {
    this.send("attack", { type: "cancel_timer", name });
  }

  /** Write `value` to the disk as JSON, under `key`. It is there before the next line runs. */
  save(key, value) {
    if (value === undefined) throw new Error(`You saved undefined as ${key}. Use null for "none".`);
    this.send("attack", { type: "save", key, value });
  }

  /** Show the fields of `state` in the picture of the run. */
  show(state) {
    this.send("attack", { type: "show", state });
  }
}

/** Hand each line of the input to a server of `serverClass`. */
function run(serverClass) {
  console.log = console.error; // What you print goes into the picture of the run.
  let server;
  readline.createInterface({ input: process.stdin }).on("line", (line) => {
    const { src, body, now } = JSON.parse(line);
    if (body.type === "init") {
      server = Object.assign(new serverClass(), { name: body.node_id, nodes: body.node_ids });
      server.reply(src, body, { type: "init_ok", lockstep: true, reusable: true });
    } else {
      handle(server, src, body, now);
    }
    process.stdout.write(output);
    output = "";
  });
}

function handle(server, sender, body, now) {
  server.now = now;
  if (sender !== "attack") {
    const method = server[`on_${body.type}`];
    if (method === undefined) throw new Error(`Your server has no method on_${body.type}.`);
    const result = method.call(server, sender, body);
    if (result?.type) console.log(`on_${body.type} returned a message. To send it, call send or reply.`);
  } else if (body.type === "start") {
    Math.random = seeded(body.seed); // So Math.random is safe to use.
    server.on_start(body.disk);
  } else {
    server.on_timer(body.name);
  }
  server.send("attack", { type: "done" });
}

/** Return a generator of numbers in [0, 1): the "minimal standard" of Park and Miller. */
function seeded(seed) {
  const modulus = 2 ** 31 - 1;
  let state = (seed % (modulus - 1)) + 1;
  return () => (state = (state * 48271) % modulus) / modulus;
}

module.exports = { Node, run };
