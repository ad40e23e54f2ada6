// BullMQ, whose steps are scripts, and whose events are a stream.
const assert = require("node:assert/strict");
const { once } = require("node:events");
const { Queue, QueueEvents, Worker } = require("bullmq");
const notes = require("./notes.cjs");

const options = { connection: { url: process.env.REDIS_URL } };

async function send() {
  const queue = new Queue("jobs", options);
  const events = new QueueEvents("jobs", { ...options, lastEventId: "0" });
  const results = new Map();
  events.on("completed", ({ jobId, returnvalue }) => results.set(jobId, returnvalue));
  const jobs = [];
  for await (const number of notes.numbers()) {
    const detour = [{ attempts: 2, backoff: 1000 }, { delay: 1000 }][number % 10];
    jobs.push(await queue.add("run", { number }, notes.hasDetours ? detour : undefined));
  }
  for (const job of jobs) {
    while (!results.has(job.id)) await once(events, "completed");
    assert.equal(results.get(job.id), job.data.number);
  }
  process.exit();
}

if (process.argv.includes("send")) send();
else new Worker("jobs", async (job) => notes.run(job.data.number), options);
