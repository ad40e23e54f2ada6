// The open runs are kept in the browser's history, so that a reload and the Back button bring them back.

import { RunModel } from "./run-model.js";

const HISTORY_POSITION_MILLISECONDS = 500; // browsers limit how often a page may write its history

/** Return the request that gives the run of *branch* again; null if none does. */
function historyRequest({ run: { payload } }) {
  if (payload.isOpened) return ["opened"];
  if (payload.source !== "script" || payload.isAttempt) return null;
  return payload.scenario ? ["scenario", { name: payload.scenario.name }] : ["play", { script: payload.script }];
}

/** Return what an entry of the history holds of *state*. */
function historyEntry({ branches, branch, at, panel }) {
  const kept = branches.filter(historyRequest);
  const placeOf = (index) => (kept.includes(branches[index]) ? kept.indexOf(branches[index]) : null);
  return {
    branches: kept.map((one) => ({ name: one.name, forkedAt: one.forkedAt, parent: placeOf(one.parent), request: historyRequest(one) })),
    branch: placeOf(branch),
    at,
    panel,
  };
}

/** Play the branches of *entry* again. Return those that still play, the place of the shown one, and the errors. */
async function historyReplay(entry, api) {
  const [played, errors] = [new Map(), []];
  for (const [index, { request, ...branch }] of entry.branches.entries()) {
    try {
      const payload = await (request[0] === "opened" ? api.opened() : api.ask(...request));
      played.set(index, { ...branch, run: new RunModel(payload) });
    } catch (error) {
      errors.push(`“${branch.name}” cannot be opened again: ${error.message}`);
    }
  }
  const placeOf = (index) => (played.has(index) ? [...played.keys()].indexOf(index) : null);
  const branches = [...played.values()].map((one) => ({ ...one, parent: placeOf(one.parent) }));
  return { branches, shown: placeOf(entry.branch), errors };
}

/** Keep the current entry of the history up to date with *store*. *show* displays the branches of another entry. */
export function createRunHistory(store, api, show) {
  // The entry that is being restored, or could not be. What the page shows meanwhile must not overwrite it.
  let restoring = null;
  let timer;
  const save = () => {
    if (api.offline || restoring || store.state.busy || !store.state.run) return;
    const entry = historyEntry(store.state);
    if (JSON.stringify(entry) !== JSON.stringify(history.state)) history.replaceState(entry, "");
  };
  const saveSoon = () => {
    clearTimeout(timer);
    timer = setTimeout(save, HISTORY_POSITION_MILLISECONDS);
  };
  store.watch(save, "branches", "branch", "panel");
  store.watch(saveSoon, "at");
  addEventListener("popstate", () => {
    restoring = null;
    saveSoon();
  });
  return {
    /** Begin a new entry for the run of *payload*, which is about to replace the open runs. */
    push({ scenario }) {
      save();
      restoring = null;
      history.pushState(null, "", `${location.pathname}${location.search}${scenario ? `#scenario=${scenario.name}` : ""}`);
    },
    /** Open the runs of *entry* again. What no request can give again stays open. */
    async restore(entry) {
      restoring = entry;
      store.set({ busy: true, playing: false, notice: api.whyWaiting() });
      const { branches, shown, errors } = await historyReplay(entry, api);
      if (restoring !== entry) return store.set({ busy: false });
      store.set({ busy: false, notice: errors.join(" ") });
      if (branches.length === 0) return;
      restoring = null;
      const others = store.state.branches.filter((one) => !historyRequest(one)).map((one) => ({ ...one, parent: null }));
      show([...branches, ...others], shown ?? branches.length - 1, shown === null ? {} : { at: entry.at });
    },
  };
}
