// What a person can do. Views call these; each ends in one change of the store.

import { captionsOf } from "./captions.js";
import { domClamp } from "./dom.js";
import { manualWhyNot } from "./manual-commands.js";
import { createRunHistory } from "./run-history.js";
import { RunModel } from "./run-model.js";
import { runCommandsCaption } from "./run-words.js";
import { timebarPlaces } from "./timebar-places.js";

/** The commands that let a run go on by itself for a while. */
const ACTIONS_ONWARD = { manual: ["flow", "advance 4s", "hold"], automatic: ["advance 4s"] };

/** Move through the run that is shown: the picture depends on the run and the position only. */
function actionsOfTime(store) {
  const state = store.state;
  const goTo = (at) => {
    if (!state.run) return;
    const place = domClamp(Math.round(Number(at) || 1), 1, state.run.events.length);
    if (place !== state.at) store.set({ at: place });
  };
  const toNext = (places, direction) => {
    const target =
      direction > 0 ? places.find((at) => at > state.at) : places.findLast((at) => at < state.at);
    if (target === undefined) return false;
    goTo(target);
    return true;
  };
  const jump = (what, direction = 1) => {
    if (!state.run) return;
    if (toNext(timebarPlaces(state.run.payload)[`${what}s`] ?? [], direction)) return;
    store.set({ notice: `There is no ${direction > 0 ? "later" : "earlier"} ${what}.` });
  };
  return {
    goTo,
    jump,
    step(direction) {
      goTo(state.at + direction);
    },
    stepMark(direction) {
      if (!state.run) return;
      if (!toNext(timebarPlaces(state.run.payload).marks, direction))
        goTo(direction > 0 ? state.run.events.length : 1);
    },
    stepCaption(direction) {
      if (state.run) toNext(captionsOf(state.run.payload).map(({ at }) => at), direction);
    },
  };
}

/** Choose among the runs that are open. */
function actionsOfBranches(store) {
  const state = store.state;
  const show = (branches, index, patch = {}) => {
    const run = branches[index]?.run ?? null;
    const at = run ? domClamp(patch.at ?? run.events.length, 1, run.events.length) : 0;
    const selection = patch.selection ?? null;
    store.set({ compare: null, playing: false, ...patch, branches, branch: index, run, at, selection });
  };
  return {
    show,
    /** Put *payload* in place of the run of the branch at *index*, and show it up to *at*, or to its end. */
    replaceRun(index, payload, at) {
      show(state.branches.with(index, { ...state.branches[index], run: new RunModel(payload) }), index, { at });
    },
    showBranch(index) {
      if (state.branches[index] && index !== state.branch) show(state.branches, index, { at: state.at });
    },
    closeBranch(index) {
      if (state.branches.length < 2 || !state.branches[index]) return;
      const keep = (place) => (place === null || place === index ? null : place - (place > index));
      const branches = state.branches
        .filter((_, place) => place !== index)
        .map((branch) => ({ ...branch, parent: keep(branch.parent) }));
      const next = domClamp(keep(state.branch) ?? index - 1, 0, branches.length - 1);
      show(branches, next, {
        at: state.at,
        compare: keep(state.compare) === next ? null : keep(state.compare),
      });
    },
    /** Show both runs from where they part: as far as each of them goes. */
    compare(index) {
      const isOn = index !== state.branch && Boolean(state.branches[index]);
      store.set(isOn ? { compare: index, at: state.run.events.length, playing: false } : { compare: null });
    },
  };
}

/** Make the actions of the page over *store*, asking *api* for runs. */
export function createActions(store, api) {
  const state = store.state;
  const branches = actionsOfBranches(store);
  const runHistory = createRunHistory(store, api, branches.show);
  const asked = async (question, answer) => {
    if (state.busy) return null;
    store.set({ busy: true, notice: api.whyWaiting(), playing: false });
    try {
      const payload = await question();
      store.set({ busy: false, notice: "" });
      answer(payload);
      return payload;
    } catch (error) {
      store.set({ busy: false, notice: error.message });
      return null;
    }
  };
  /**
   * Show *payload* beside what is open (`beside`: as one more branch), or in its place. What no script
   * could give again stays open in any case.
   */
  const openRun = (payload, name, { beside = false, at, parent = null, forkedAt = null } = {}) => {
    const branch = { name: name || payload.title || "run", run: new RunModel(payload), parent, forkedAt };
    const kept = () => state.branches.filter(({ run }) => run.payload.source !== "script").map((one) => ({ ...one, parent: null }));
    const all = [...(beside ? state.branches : kept()), branch];
    branches.show(all, all.length - 1, { at });
  };
  /** Like `openRun`, but the Back button returns to the runs that *payload* replaces. */
  const visitRun = (payload, name, options) => {
    if (!options.beside) runHistory.push(payload);
    openRun(payload, name, options);
  };
  const forkNow = (commands, name) => {
    const { run, at, branch } = state;
    // A move after the last one extends the user's own branch, since no move is lost.
    const isExtension = at >= run.payload.last_move && run.payload.first_move !== null;
    const words = name || runCommandsCaption(run.payload, commands);
    const title = isExtension ? "" : `${words.charAt(0).toUpperCase()}${words.slice(1)}`;
    return asked(
      () => api.ask("fork", { script: run.payload.script, at, commands, title, keep_time: !run.payload.manual }),
      (payload) => {
        if (isExtension) branches.replaceRun(branch, payload, payload.last_move);
        else openRun(payload, words, { beside: true, at: payload.last_move, parent: branch, forkedAt: payload.forked_at });
      },
    );
  };
  // A move waits for the one before it.
  let lastMove = Promise.resolve();
  const fork = (commands, name) => (lastMove = lastMove.then(() => forkNow(commands, name)));
  /** Play from here. At its end, a run that the user has changed or left unfinished goes on; any other begins again. */
  const playOn = async () => {
    const { run, at } = state;
    if (at < run.events.length) return store.set({ playing: true });
    const { source, scenario } = run.payload;
    const isUnfinished = source === "script" && !scenario && !api.offline && run.inFlight(at).length > 0;
    if ((run.payload.first_move === null || api.offline) && !isUnfinished) return store.set({ playing: true, at: 1 });
    const payload = await fork(ACTIONS_ONWARD[run.payload.manual ? "manual" : "automatic"]);
    return payload && store.set({ playing: true, at });
  };
  return {
    ...actionsOfTime(store),
    setPlaying: (playing) => (playing && state.run ? playOn() : store.set({ playing: false })),
    ...branches,
    api,
    openRun,
    restore: runHistory.restore,
    /** Play *script*; with an `original`, without that script's commands that do not fit the new settings. */
    play(script, name, { original, ...options } = {}) {
      return asked(
        () => (original ? api.ask("play_on", { script, original }) : api.ask("play", { script })),
        (payload) => {
          visitRun(payload, name, options);
          store.set({ notice: payload.remarks.join(" ") });
        },
      );
    },
    fork(commands, name) {
      const whyNot = manualWhyNot(state.run, api);
      return whyNot ? store.set({ notice: whyNot }) : fork(commands, name);
    },
    explore(bug) {
      return asked(
        () => api.ask("explore", { bug }),
        ({ run }) => run && openRun(run, run.title, { beside: true }),
      );
    },
    openScenario(name, options = {}) {
      return asked(
        () => api.ask("scenario", { name }),
        (payload) => visitRun(payload, payload.title, options),
      );
    },
    select(selection) {
      store.set(selection ? { selection, panel: "why" } : { selection: null });
    },
    setPanel(panel) {
      store.set({ panel });
    },
    setFilter(patch) {
      store.set({ filter: { ...state.filter, ...patch } });
    },
    setDiagram(patch) {
      store.set({ diagram: { ...state.diagram, ...patch } });
    },
    /** Zoom by *factor*, within what can be read. */
    zoom(factor) {
      this.setDiagram({ isZoomed: true, zoom: domClamp(state.diagram.zoom * factor, 0.12, 6) });
    },
    fit() {
      this.setDiagram({ fit: state.diagram.fit + 1 });
    },
    notice(text) {
      store.set({ notice: text });
    },
  };
}
