// Exercises: the reader writes a part of the protocol, and sees the run that shows a mistake.

import { controlButton, controlOptions } from "./controls.js";
import { domNode, domPart } from "./dom.js";
import { createPracticeEditor } from "./practice-editor.js";
import { createPracticeProgress } from "./practice-progress.js";
import { storageKeep, storageRead } from "./storage.js";

const PRACTICE_OPEN_KEY = "multipaxos-open-exercise";

const PRACTICE_UNSAVED = "Your work is not saved: the browser’s storage is full or disabled. Copy your code before you leave this page.";

const PRACTICE_STUB = "raise NotImplementedError"; // in a skeleton: where the reader types

const PRACTICE_LINES_MAX = 6; // shown of what a solution prints
const PRACTICE_SECONDS_MAX = 120; // a solution that does not end is stopped then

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
 * The run of the attempt before goes. Without a run, the one that was shown before comes back.
 */
function practiceRuns(store, actions) {
  let before = null;
  return (run, name) => {
    const { branches, run: shown, at } = store.state;
    const stale = branches.find((one) => one.run.payload.isAttempt)?.run;
    const placeOf = (wanted) => store.state.branches.findIndex((one) => one.run === wanted);
    if (shown !== stale) before = { run: shown, at };
    if (run) actions.openRun({ ...run, isAttempt: true }, name, { beside: true, at: (run.violations.at(-1)?.event ?? Infinity) + 1 });
    if (!stale) return;
    actions.closeBranch(placeOf(stale));
    if (run || placeOf(before?.run) < 0) return;
    actions.showBranch(placeOf(before.run));
    actions.goTo(before.at);
  };
}

/** Return the task of *exercise*, as nodes. A paragraph with indented lines keeps its layout. */
function practiceTask({ title, task }) {
  const paragraphs = task.split("\n\n").map((text) => domNode(/^ /m.test(text) ? "pre" : "p", { text }));
  return [domNode("h2", { text: title }), ...paragraphs];
}

/** Scroll *pane* from its top, just far enough to show *line* and some room below it. */
function practiceScrollTo(pane, line) {
  pane.scrollTop = 0;
  const { bottom, height } = line.getBoundingClientRect();
  pane.scrollTop = bottom + 2 * height - pane.getBoundingClientRect().bottom;
}

/** Make the panel in *element*. */
export function createPracticeView(element, store, actions) {
  const view = { exercises: null, name: "" };
  const progress = createPracticeProgress(() => view.name && showWork());
  const choice = domNode("select", { "aria-label": "Exercise" });
  const said = domNode("div", { class: "practice-said", role: "status" });
  const unsaved = domNode("p", { class: "practice-unsaved", role: "alert", "data-practice": "unsaved", text: PRACTICE_UNSAVED });
  const showRun = practiceRuns(store, actions);
  const exercise = () => view.exercises.find((one) => one.name === view.name);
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
      if (verdict.outcome === "right") progress.keep(name, { passed: source });
      else if (progress.of(name).passed === source) progress.keep(name, { passed: undefined });
      if (editor.value === source) editor.mark(practiceCode(verdict).map(({ number }) => number));
      showWork();
      showRun(verdict.run, name);
    } catch (error) {
      said.replaceChildren(domNode("h3", { class: "is-bad", text: error.message }));
      showRun(null);
    }
    button.disabled = choice.disabled = false;
    if (hadFocus && document.activeElement === document.body) button.focus();
    said.scrollTop = 0;
    practiceScrollTo(pane, editor.lineToEdit(PRACTICE_STUB));
  };
  const edited = (source) => {
    progress.keep(view.name, { source });
    said.classList.add("is-outdated");
    showWork();
  };
  const editor = createPracticeEditor(edited, check);
  const pane = domNode("div", { class: "practice-pane" }, editor.element);
  const button = controlButton("Check", check, { class: "tool is-main", title: "Ctrl+Enter", "data-practice": "check" });
  /** Put *source* into the editor, and keep the work that it replaces. */
  const replace = (source) => {
    if (editor.value === source) return;
    progress.keep(view.name, { discarded: editor.value === exercise().skeleton ? undefined : editor.value });
    editor.write(source);
    practiceScrollTo(pane, editor.lineToEdit(PRACTICE_STUB));
  };
  const again = controlButton("Start over", () => replace(exercise().skeleton), { "data-practice": "again" });
  const earlierSource = () => {
    const { discarded, passed } = progress.of(view.name);
    return [discarded, passed].find((source) => source !== undefined && source !== editor.value);
  };
  const undo = controlButton("Undo", () => replace(earlierSource()), { title: "Bring back the code that was replaced, or else the last code that was right", "data-practice": "undo" });
  const showWork = () => {
    const { source = exercise().skeleton } = progress.of(view.name);
    if (editor.value !== source) editor.value = source;
    undo.hidden = earlierSource() === undefined;
    unsaved.hidden = progress.isAllSaved();
    const mark = ({ name }) => (progress.isSolved(name) ? "✓ " : "");
    choice.replaceChildren(...controlOptions(view.exercises.map((one, place) => [one.name, `${mark(one)}${place + 1}. ${one.title}`]), view.name));
  };
  const open = (name) => {
    view.name = name;
    storageKeep(PRACTICE_OPEN_KEY, name, { inTab: true });
    domPart("task").replaceChildren(...practiceTask(exercise()));
    said.replaceChildren();
    showRun(null);
    showWork();
    practiceScrollTo(pane, editor.lineToEdit(PRACTICE_STUB));
  };
  choice.addEventListener("change", () => open(choice.value));
  const see = async ({ panel }) => {
    document.body.classList.toggle("is-practising", panel === "practice");
    domPart("task").hidden = panel !== "practice";
    if (panel !== "practice" || view.exercises) return;
    view.exercises = await actions.api.ask("exercises");
    const names = view.exercises.map(({ name }) => name);
    const last = storageRead(PRACTICE_OPEN_KEY, { inTab: true });
    element.append(domNode("div", { class: "practice-head bar" }, choice, button, again, undo), unsaved, said, pane);
    open(names.includes(last) ? last : (names.find((name) => !progress.isSolved(name)) ?? names[0]));
  };
  store.watch(see, "panel");
  store.watch(({ run }) => document.body.classList.toggle("has-attempt", Boolean(run?.payload.isAttempt)), "run");
}
