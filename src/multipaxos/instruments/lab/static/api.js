// What the page asks for. Who answers is the lab's server; Python in this browser, on a site without a
// server; or nobody: a page that was saved as one file has its run in it.

import { createAskServer } from "./ask-server.js";
import { createAskWorker, workerPlace } from "./ask-worker.js";

const API_CHECK_SECONDS_MAX = 120; // a solution that does not end is stopped then

export function createApi() {
  const embedded = document.getElementById("run");
  const run = embedded === null ? null : JSON.parse(embedded.textContent);
  const worker = workerPlace();
  if (worker !== null) return { ...apiOf(createAskWorker(worker.content)), holdsRun: true, opened: async () => run };
  const isFile = run !== null || document.getElementById("story") !== null;
  return isFile ? apiOfFile(run) : apiOf(createAskServer());
}

/** Return the lab as *ask* answers for it. */
function apiOf(ask) {
  return {
    offline: false,
    holdsRun: false,
    start: () => ask.start?.(),
    whyWaiting: () => (ask.isLoading?.() ? "Python is starting in your browser. This takes a few seconds." : ""),
    play: (script) => ask("play", { script }),
    fork: (request) => ask("fork", request),
    scenarios: () => ask("scenarios", {}),
    scenario: (name) => ask("scenario", { name }),
    catalogue: () => ask("catalogue", {}),
    opened: () => ask("opened", {}),
    chapter: (number) => ask("chapter", { number }),
    touch: (request) => ask("touch", request),
    exported: async (run) => apiPage(await ask("export", {}), run),
    asScenario: async (script) => (await ask("as_scenario", { script })).text,
    asTest: async (script) => (await ask("test", { script })).text,
    explore: (bug) => ask("explore", { bug }),
    exercises: () => ask("exercises", {}),
    check: (name, source) => ask("check", { name, source }, API_CHECK_SECONDS_MAX),
    live: (since) => ask("live", { since }),
    liveFault: (request) => ask("live/fault", request),
    liveFreeze: (since, until) => ask("live/freeze", { since, until }),
  };
}

function apiOfFile(run) {
  const nobody = async () => {
    throw new Error(
      "This run was saved as a file: it can be looked at, and not changed. Start `multipaxos lab`.",
    );
  };
  return { ...apiOf(nobody), offline: true, holdsRun: true, opened: async () => run };
}

/** Return the page with *run* in it as a file, between the two parts that the server knows. */
function apiPage({ before, after }, run) {
  // No "<" is left in it that could end the element which holds it.
  const json = JSON.stringify(run).replaceAll("<", "\\u003c");
  return new Blob([before, json, after], { type: "text/html" });
}
