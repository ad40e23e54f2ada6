// Your server. To have it attacked:
//
//     multipaxos attack --milestone 1 -- node server.js
"use strict";

const { Node, run } = require("./node.cjs");

/** Add a method for each type of message that you send. node.cjs lists what you can call. */
class Server extends Node {
  /** Set up the state. */
  on_start(disk) {}

  /** Get the servers to agree on a value: body.value, unless another one wins. */
  on_propose(client, body) {}
}

run(Server);
