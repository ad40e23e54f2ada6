// Exercises: the reader writes a part of the protocol, and sees the run that shows a mistake.

import { controlButton, controlOptions } from "./controls.js";
import { domNode } from "./dom.js";
import { createPracticeEditor } from "./practice-editor.js";
import { storageKeep, storageRead } from "./storage.js";

const PRACTICE_KEY = "multipaxos-practice"; // in the browser: what was written, and what is right

const PRACTICE_STUB = "raise NotImplementedError"; // in a skeleton: where the reader types

const PRACTICE_LINES_MAX = 6; // shown of what a solution prints
const PRACTICE_SECONDS_MAX = 120; // a solution that does not end is stopped then

function practiceRead() {
  try {
    return JSON.parse(storageRead(PRACTICE_KEY)) ?? {};
  } catch {
    return {}; // It is damaged.
  }
}

/** Return the lines of the solution that *verdict* points at, each with its number and text. */
function practiceCode(verdict) {
  return [...verdict.code.matchAll(/^(\d+): (.*)$/gm)].map(([, number, text]) => ({ number: Number(number), text }));
}

/** Say what came of a check, as nodes. */
function practiceVerdict(verdict, following, { showRun, goTo }) {
  const line = (name, text) => text && domNode("p", { class: `practice-line is-${name}` }, domNode("b", { text: name }), ` ${text}`);
  const lines = verdict.printed.split("\n");
  const more = lines.length > PRACTICE_LINES_MAX ? "\n..." : "";
  const printed = verdict.printed && domNode("pre", { text: lines.slice(0, PRACTICE_LINES_MAX).join("\n") + more });
  if (verdict.outcome === "right") {
    const next = following && `Next: ${following.title}.`;
    return [printed, domNode("h3", { class: "is-good", text: "Right." }), domNode("p", { text: `It passed ${verdict.said}. ${next ?? ""}` })];
  }
  const code = practiceCode(verdict).map(({ number, text }) =>
    domNode("button", { type: "button", class: "practice-line is-code", onclick: () => goTo(number) }, domNode("b", { text: `line ${number}` }), domNode("code", { class: "one-line", text: text.trim() })),
  );
  return [
    printed,
    domNode("h3", { class: "is-bad", text: verdict.headline }),
    verdict.story && domNode("p", { class: "dim", text: verdict.story.replaceAll("\n", " ") }),
    verdict.situation && domNode("p", { text: verdict.situation }),
    line("right", verdict.right),
    line("yours", verdict.yours),
    ...code,
    line("hint", verdict.hint),
    verdict.run && controlButton("Show the diagram", showRun, { class: "tool practice-run" }),
  ];
}

/**
 * Make a function that shows the run of an attempt, at the last rule that it breaks, which says most.
 *
 * The runs of earlier attempts go. Without a run, the one that was shown before them comes back.
 */
function practiceRuns(store, actions) {
  const attempts = new WeakSet();
  let before = null;
  const isOfAttempt = ({ run, parent }) => attempts.has(run.payload) || (parent !== null && isOfAttempt(store.state.branches[parent]));
  return (run, name) => {
    const { branches, branch, at } = store.state;
    const stale = branches.filter(isOfAttempt).map((one) => one.run);
    if (branches[branch] && !stale.includes(branches[branch].run)) before = { ...branches[branch], at };
    if (run) {
      attempts.add(run);
      actions.openRun(run, name, { beside: true, at: (run.violations.at(-1)?.event ?? Infinity) + 1 });
    } else if (before && stale.length === branches.length) {
      actions.openRun(before.run.payload, before.name, { beside: true, at: before.at });
    }
    // A script is easy to open again. A trace stays beside the attempt.
    const gone = run ? branches.filter((one) => one.run.payload.source === "script").map((one) => one.run) : [];
    for (const old of new Set([...stale, ...gone])) actions.closeBranch(store.state.branches.findIndex((one) => one.run === old));
  };
}

/** Scroll *panel* from its top, just far enough to show *line* and some room below it. */
function practiceScrollTo(panel, line) {
  panel.scrollTop = 0;
  if (!line) return;
  const { bottom, height } = line.getBoundingClientRect();
  panel.scrollTop = bottom + 2 * height - panel.getBoundingClientRect().bottom;
}

/** Make the panel in *element*. */
export function createPracticeView(element, store, actions) {
  const view = { exercises: null, name: "", progress: practiceRead() };
  const choice = domNode("select", { "aria-label": "Exercise" });
  const said = domNode("div", { class: "practice-said", role: "status" });
  const showRun = practiceRuns(store, actions);
  const keep = (patch) => {
    view.progress[view.name] = { ...view.progress[view.name], ...patch };
    storageKeep(PRACTICE_KEY, JSON.stringify(view.progress));
  };
  const check = async () => {
    if (button.disabled) return;
    const { name } = view;
    const source = editor.value;
    const hadFocus = document.activeElement === button;
    button.disabled = choice.disabled = true;
    said.classList.remove("is-outdated");
    said.replaceChildren(domNode("p", { text: "Checking. This may take half a minute." }));
    try {
      const verdict = await actions.api.ask("check", { name, source }, PRACTICE_SECONDS_MAX);
      const following = view.exercises[view.exercises.findIndex((one) => one.name === name) + 1];
      said.replaceChildren(...practiceVerdict(verdict, following, { showRun: () => actions.setPanel("why"), goTo: editor.goTo }).filter(Boolean));
      if (editor.value === source) {
        keep({ isRight: verdict.outcome === "right" });
        editor.mark(practiceCode(verdict).map(({ number }) => number));
      }
      list();
      showRun(verdict.run, name);
    } catch (error) {
      said.replaceChildren(domNode("h3", { class: "is-bad", text: error.message }));
      showRun(null);
    }
    button.disabled = choice.disabled = false;
    if (hadFocus && document.activeElement === document.body) button.focus();
    element.scrollTop = 0;
  };
  const edited = (source) => {
    keep({ source, isRight: false });
    said.classList.add("is-outdated");
    list();
  };
  const editor = createPracticeEditor(edited, check);
  const button = controlButton("Check", check, { class: "tool is-main", title: "Ctrl+Enter", "data-practice": "check" });
  const skeleton = () => view.exercises.find((one) => one.name === view.name).skeleton;
  const again = controlButton("Start over", () => editor.write(skeleton()));
  const list = () => {
    const mark = ({ name }) => (view.progress[name]?.isRight ? "✓ " : "");
    choice.replaceChildren(...controlOptions(view.exercises.map((one, place) => [one.name, `${mark(one)}${place + 1}. ${one.title}`]), view.name));
  };
  const open = (name) => {
    view.name = name;
    editor.value = view.progress[name]?.source ?? skeleton();
    said.replaceChildren();
    showRun(null);
    list();
    practiceScrollTo(element, editor.lineWith(PRACTICE_STUB));
  };
  choice.addEventListener("change", () => open(choice.value));
  const see = async ({ panel }) => {
    document.body.classList.toggle("is-practising", panel === "practice");
    if (panel !== "practice" || view.exercises) return;
    view.exercises = await actions.api.ask("exercises");
    const next = view.exercises.find(({ name }) => !view.progress[name]?.isRight) ?? view.exercises[0];
    element.append(domNode("div", { class: "practice-head bar" }, choice, button, again), said, editor.element);
    open(next.name);
  };
  store.watch(see, "panel");
}
