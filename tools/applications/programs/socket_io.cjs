// Socket.IO, with the adapter that the first argument names. A job is an event: its instance
// broadcasts it, and answers with the number of sockets at all instances.
const assert = require("node:assert/strict");
const { createServer } = require("node:http");
const { setTimeout: sleep } = require("node:timers/promises");
const { createClient } = require("redis");
const { Server } = require("socket.io");
const { io } = require("socket.io-client");
const notes = require("./notes.cjs");

const connect = () => createClient({ url: process.env.REDIS_URL }).connect();

async function adapter(name) {
  const client = await connect();
  if (name === "streams") return require("@socket.io/redis-streams-adapter").createAdapter(client);
  const { createAdapter, createShardedAdapter } = require("@socket.io/redis-adapter");
  return (name === "sharded" ? createShardedAdapter : createAdapter)(client, await connect());
}

async function serve() {
  const http = createServer();
  const server = new Server(http, { adapter: await adapter(process.argv[2]) });
  server.on("connection", (socket) =>
    socket.on("job", async (number, answer) => {
      server.emit("done", notes.run(number));
      answer((await server.fetchSockets()).length);
    }),
  );
  http.listen(process.env.PORT, "127.0.0.1");
}

async function send() {
  const sockets = process.env.PORTS.split(" ").map((port) => io(`http://127.0.0.1:${port}`));
  const heard = sockets.map(() => []);
  sockets.forEach((socket, place) => socket.on("done", (number) => heard[place].push(number)));
  while (!sockets.every((socket) => socket.connected)) await sleep(100);
  await sleep(1000); // An instance listens before its adapter has subscribed.
  const sent = [];
  for await (const number of notes.numbers()) {
    assert.equal(await sockets[number % sockets.length].emitWithAck("job", number), sockets.length);
    sent.push(number);
  }
  for (const numbers of heard) {
    while (numbers.length < sent.length) await sleep(100);
    assert.deepEqual(numbers.sort((one, other) => one - other), sent);
  }
  process.exit();
}

if (process.argv.includes("send")) send();
else serve();
