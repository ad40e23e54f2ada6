// What the page asks for. Who answers is the lab's server; Python in this browser, on a site without a
// server; or nobody: a page that was saved as one file has its run in it.

import { createAskServer } from "./ask-server.js";
import { createAskWorker, workerPlace } from "./ask-worker.js";
import { domPart } from "./dom.js";

async function apiNobody() {
  throw new Error("This run was saved as a file: it can be looked at, and not changed. Start `multipaxos lab`.");
}

/** Return the lab behind the page. `ask(name, body)` sends it a request; service.py lists them. */
export function createApi() {
  const run = JSON.parse(domPart("run")?.textContent ?? "null");
  const worker = workerPlace();
  const offline = worker === null && (run !== null || domPart("story") !== null);
  const ask = offline ? apiNobody : worker ? createAskWorker(worker.content) : createAskServer();
  return {
    offline,
    holdsRun: run !== null,
    ask: (name, body = {}, secondsMax) => ask(name, body, secondsMax),
    opened: async () => ({ ...(run ?? (await ask("opened", {}))), isOpened: true }),
    start: () => ask.start?.(),
    whyWaiting: () => (ask.isLoading?.() ? "Python is starting in your browser. This takes a few seconds." : ""),
  };
}
