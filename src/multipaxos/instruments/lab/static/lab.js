// The page: one store, the views around it, and the run that it opens with.

import { createActions } from "./actions.js";
import { createApi } from "./api.js";
import { createBranchSummary, createBranchView } from "./branch-view.js";
import { captionsOf } from "./captions.js";
import { domPart } from "./dom.js";
import { createHelpView } from "./help-view.js";
import { createKeys, keysTable } from "./keys.js";
import { createLampsView } from "./lamps-view.js";
import { createLiveView } from "./live-view.js";
import { createLogsView } from "./logs-view.js";
import { createManualView } from "./manual-view.js";
import { createPageSplitters } from "./page-splitters.js";
import { createPageView } from "./page-view.js";
import { createPracticeView } from "./practice-view.js";
import { createRingView } from "./ring-view.js";
import { createRunPanelView } from "./run-panel-view.js";
import { createScenariosView } from "./scenarios-view.js";
import { shareLinkRead } from "./share-link.js";
import { createShareView } from "./share-view.js";
import { createSpacetimeView } from "./spacetime-view.js";
import { createStore } from "./store.js";
import { createTheme } from "./theme.js";
import { createTimebarView } from "./timebar-view.js";
import { createWhyView } from "./why-view.js";

/** Make a view; one that fails must not take the others with it. */
function labView(create, id, store, actions, options) {
  try {
    create(domPart(id), store, actions, options);
  } catch (error) {
    console.error(error);
    store.set({ notice: `A part of the page does not work (${id}): ${error.message}` });
  }
}

/** Ask for the run that is *asked* for, by its script or as a scenario; else for the first. Null for a running cluster, whose panel draws it. */
async function labRun(api, { script, scenario }) {
  if (script !== null) return api.ask("play", { script });
  if (scenario !== null) return api.ask("scenario", { name: scenario });
  const isLive = !api.offline && !api.holdsRun && (await api.ask("catalogue")).live;
  return isLive ? null : api.opened();
}

/** Say what of *payload* is not as the link *asked*, or limits what the run tells. */
function labNotice(payload, { at, problems }) {
  const { length } = payload.events;
  const late = at > length ? [`The link asks for event ${at}: this run has ${length}, and its end is shown.`] : [];
  return [...problems, ...late, ...(payload.remarks ?? [])].join(" ");
}

const LAB_NOTHING_ASKED = { script: null, scenario: null, at: undefined, problems: [] };

async function labOpen(store, actions, api, asked) {
  store.set({ busy: true, notice: api.whyWaiting() });
  try {
    const payload = await labRun(api, asked);
    store.set({ busy: false, notice: "" });
    if (payload === null) return;
    // A scenario is shown from its beginning; any other run is shown as far as it went.
    const begin = payload.scenario ? captionsOf(payload)[0].at : undefined;
    actions.openRun(payload, payload.title, { at: asked.at ?? begin });
    const notice = labNotice(payload, asked);
    if (notice) actions.notice(notice);
  } catch (error) {
    store.set({ busy: false, notice: `Nothing to show: ${error.message}` });
  }
}

/** Show the tabs of what this lab has besides: a live cluster, or exercises. */
async function labTabs(api) {
  if (api.offline) return;
  try {
    const { live, practises } = await api.ask("catalogue");
    domPart("tab-live").hidden = !live;
    domPart("tab-practice").hidden = !practises;
  } catch {
    // The server that does not answer says so when it is asked for the run.
  }
}

/** Open *panel*, once the tabs are known. On a phone it is further down. */
async function labPanel(actions, api, tabs, panel = shareLinkRead()?.panel) {
  if (!panel) return;
  const waiting = api.whyWaiting();
  if (waiting) actions.notice(waiting);
  await tabs;
  if (waiting) actions.notice("");
  if (domPart(`tab-${panel}`)?.hidden === false) {
    actions.setPanel(panel);
    domPart("tabs").scrollIntoView();
  } else {
    actions.notice(api.offline ? "That needs Python, which a page from a disk does not have. Start `multipaxos lab`." : "This lab does not have the panel that the link asks for.");
  }
}

function labStart() {
  const store = createStore();
  const api = createApi();
  api.start();
  const actions = createActions(store, api);
  const dialog = domPart("help");
  const help = () => dialog.showModal();
  const table = keysTable(store, actions, help);
  createTheme(domPart("theme"));
  createHelpView(dialog, table);
  domPart("help-open").addEventListener("click", help);
  createKeys(table);
  createPageView(store, actions);
  createPageSplitters();
  labView(createBranchView, "branches", store, actions);
  labView(createSpacetimeView, "spacetime", store, actions);
  labView(createSpacetimeView, "compared", store, actions, { compared: true });
  createBranchSummary(domPart("spacetime"), store, actions);
  createBranchSummary(domPart("compared"), store, actions, { compared: true });
  labView(createTimebarView, "timebar", store, actions);
  labView(createLampsView, "lamps", store, actions);
  labView(createRingView, "ring", store, actions);
  labView(createLogsView, "logs", store, actions);
  labView(createManualView, "manual", store, actions);
  labView(createWhyView, "panel-why", store, actions);
  labView(createRunPanelView, "panel-run", store, actions);
  labView(createScenariosView, "panel-scenarios", store, actions);
  labView(createPracticeView, "panel-practice", store, actions);
  labView(createShareView, "panel-share", store, actions);
  labView(createLiveView, "panel-live", store, actions);
  // A page with a run in it can be asked for an instant of that; without Python, for nothing else.
  const read = () => {
    const asked = shareLinkRead();
    const isOfHeld = api.holdsRun && asked?.script == null && asked?.scenario == null;
    return api.offline || isOfHeld ? { ...LAB_NOTHING_ASKED, at: asked?.at } : asked;
  };
  const entry = history.state;
  const opened = entry?.branches.length ? actions.restore(entry) : labOpen(store, actions, api, read() ?? LAB_NOTHING_ASKED);
  const tabs = opened.then(() => labTabs(api));
  opened.then(() => labPanel(actions, api, tabs, entry?.panel));
  // The lab and the exercises are one page. Loading it again would close the runs that are open.
  domPart("pages").addEventListener("click", (event) => {
    const opensElsewhere = event.ctrlKey || event.metaKey || event.shiftKey;
    if (opensElsewhere) return;
    if (event.target.dataset.page === "Lab" && store.state.run) {
      event.preventDefault();
      actions.setPanel(null);
    } else if (event.target.href === location.href && location.hash) {
      event.preventDefault();
      labPanel(actions, api, tabs);
    }
  });
  // The browser goes back or forward to an entry, or to a new address, which has no state yet.
  addEventListener("popstate", ({ state }) => {
    if (state?.branches.length) {
      actions.restore(state);
      return actions.setPanel(state.panel);
    }
    const asked = read();
    if (asked === null) return;
    if (asked.script !== null || asked.scenario !== null) labOpen(store, actions, api, asked);
    else if (api.holdsRun && asked.at) actions.goTo(asked.at);
    else actions.notice(asked.problems.join(" "));
    labPanel(actions, api, tabs);
  });
}

labStart();
