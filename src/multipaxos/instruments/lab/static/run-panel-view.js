// What the run is made of: its script, and the switches that write the settings at its top.

import { controlButton } from "./controls.js";
import { domNode } from "./dom.js";
import { createRunExplore } from "./run-explore.js";
import { runScriptParts, runScriptChoices, runScriptWith } from "./run-script.js";
import { createRunSwitches } from "./run-switches.js";

// Not `faults calm`: a plan of faults ends by restarting all servers, which would undo a move.
const RUN_SANDBOX = "# A cluster of your own\nmaster\nseed 1\nautomatic\nclients 2 2 5s\nadvance 6s\n";

/** Make the panel in *element*. */
export function createRunPanelView(element, store, actions) {
  const { api } = actions;
  const text = domNode("textarea", { rows: "14", spellcheck: "false", "aria-label": "The script of this run", "data-run": "script" });
  const about = domNode("p", { class: "dim", text: "A run is its script: settings first, then commands. The same script gives the same run. A switch leaves out what a story tells and expects." });
  const switches = domNode("div", { class: "run-switches" });
  let names = new Set();
  const settingsOf = (script) => JSON.stringify(runScriptParts(script, names).settings);
  let unedited = ""; // the script as the last run has put it into the field
  const originalIfNewSettings = () => (settingsOf(text.value) === settingsOf(unedited) ? undefined : unedited);
  const buttons = runButtons(text, store, actions, originalIfNewSettings);
  const remarks = domNode("ul", { class: "listed", "data-run": "remarks" });
  const bar = domNode("div", { class: "bar" }, ...buttons);
  element.append(bar, switches, domNode("h3", { text: "Script" }), about, remarks, text);
  let catalogue = null;
  const rewrite = (choices) => {
    text.value = runScriptWith(runScriptParts(text.value, names), choices);
    redraw();
  };
  const redraw = () => {
    if (catalogue === null) return;
    const { settings } = runScriptParts(text.value, names);
    const controls = () => [...switches.querySelectorAll("input, select")];
    const focused = controls().indexOf(document.activeElement);
    switches.replaceChildren(...createRunSwitches(catalogue, runScriptChoices(settings), rewrite));
    controls()[focused]?.focus({ preventScroll: true });
  };
  const follow = ({ run }) => {
    const isScript = run?.payload.source === "script";
    // An exploration has no script: the settings that led to it stay.
    if (run?.events[0].engine !== "exploration") text.value = unedited = isScript ? run.payload.script.split("\n----\n", 1)[0] : "";
    text.placeholder = isScript ? "" : "This run comes from a trace: no script gives it.";
    remarks.replaceChildren(...(run?.payload.remarks ?? []).map((remark) => domNode("li", { text: remark })));
    redraw();
  };
  text.addEventListener("change", redraw);
  store.watch(follow, "run");
  if (api.offline) {
    for (const button of buttons) button.disabled = true;
    about.textContent = "This page was saved as a file: its run can be looked at. To change it, copy the script into a lab.";
    return;
  }
  api.ask("catalogue").then((told) => {
    catalogue = told;
    names = new Set(told.settings);
    const explore = createRunExplore(store, actions, () => runScriptChoices(runScriptParts(text.value, names).settings).bug);
    // The notice that may follow "Play" names this button, so both must be in view together.
    bar.append(explore.button);
    bar.after(explore.result);
    redraw();
  }, (error) => actions.notice(error.message));
}

function runButtons(text, store, actions, originalIfNewSettings) {
  const isNothing = () => {
    const isEmpty = text.value.trim() === "" && store.state.run?.payload.source !== "script";
    if (isEmpty) actions.notice("There is no script to play: a trace has none. Write one, or press “A cluster of your own”.");
    return isEmpty;
  };
  const play = () => isNothing() || actions.play(text.value, "", { original: originalIfNewSettings() });
  const beside = async (compares) => {
    if (isNothing()) return;
    const { branch } = store.state;
    const payload = await actions.play(text.value, "changed", { beside: true, parent: branch, original: originalIfNewSettings() });
    if (payload && compares) actions.compare(branch);
  };
  const sandbox = () => {
    text.value = RUN_SANDBOX;
    text.dispatchEvent(new Event("change"));
    play();
  };
  const button = (name, words, title, onclick, more = "") => controlButton(words, onclick, { class: `tool ${more}`, title, "data-run": name });
  return [
    button("play", "Play", "Play this script, in place of what is shown; a trace stays open beside it", play, "is-main"),
    button("compare", "Compare", "Play this script beside the run that is shown: same seed, two settings", () => beside(true)),
    button("branch", "Play as a branch", "Play this script, and keep the run that is shown", () => beside(false)),
    button("sandbox", "A cluster of your own", "Three servers, clients and a calm network, to begin with", sandbox),
  ];
}
