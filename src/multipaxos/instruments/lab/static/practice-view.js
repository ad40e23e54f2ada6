// Exercises: the reader writes a part of the protocol, and sees the run that shows a mistake.

import { domNode } from "./dom.js";
import { createPracticeEditor } from "./practice-editor.js";

const PRACTICE_KEY = "multipaxos-practice"; // in the browser: what was written, and what is right

const PRACTICE_LINES_MAX = 6; // shown of what a solution prints

function practiceRead() {
  try {
    return JSON.parse(localStorage.getItem(PRACTICE_KEY)) ?? {};
  } catch {
    return {};
  }
}

function practiceKeep(progress) {
  try {
    localStorage.setItem(PRACTICE_KEY, JSON.stringify(progress));
  } catch {
    // Storage may be disabled.
  }
}

/** Say what came of a check, as nodes. */
function practiceVerdict(verdict, following, showRun) {
  const line = (name, text) => text && domNode("p", { class: `practice-line is-${name}` }, domNode("b", { text: name }), ` ${text}`);
  const lines = verdict.printed.split("\n");
  const more = lines.length > PRACTICE_LINES_MAX ? "\n..." : "";
  const printed = verdict.printed && domNode("pre", { text: lines.slice(0, PRACTICE_LINES_MAX).join("\n") + more });
  if (verdict.outcome === "right") {
    const next = following && `Next: ${following.title}.`;
    return [printed, domNode("h3", { class: "is-good", text: "Right." }), domNode("p", { text: `It passed ${verdict.said}. ${next ?? ""}` })];
  }
  if (verdict.outcome !== "wrong") return [printed, domNode("h3", { class: "is-bad", text: verdict.said })];
  return [
    printed,
    domNode("h3", { class: "is-bad", text: `Not yet: ${verdict.passed} of ${verdict.cases} cases are right.` }),
    verdict.situation && domNode("p", { text: verdict.situation }),
    line("right", verdict.right),
    line("yours", verdict.yours),
    line("hint", verdict.hint),
    verdict.harm && domNode("p", { text: `The consequence: ${verdict.harm}.` }),
    // A long run does not come with the verdict of a process.
    !verdict.run && verdict.diagram && domNode("pre", { class: "practice-diagram", text: verdict.diagram }),
    verdict.run && domNode("button", { type: "button", class: "tool practice-run", text: "Show the diagram", onclick: showRun }),
  ];
}

/** Open *run* at the last rule that it breaks, which says most, in place of the one before it. */
function practiceShow(run, name, store, actions) {
  actions.openRun(run, name, { at: (run.violations.at(-1)?.event ?? Infinity) + 1 });
  const { branches } = store.state;
  const before = branches.findIndex((branch) => branch.name === name);
  if (before < branches.length - 1) actions.closeBranch(before);
}

/** Make the panel in *element*. */
export function createPracticeView(element, store, actions) {
  const view = { exercises: null, name: "", progress: practiceRead() };
  const choice = domNode("select", { "aria-label": "Exercise" });
  const said = domNode("div", { class: "practice-said", role: "status" });
  const keep = (patch) => {
    view.progress[view.name] = { ...view.progress[view.name], ...patch };
    practiceKeep(view.progress);
  };
  const check = async () => {
    if (button.disabled) return;
    const { name } = view;
    const hadFocus = document.activeElement === button;
    button.disabled = true;
    said.replaceChildren(domNode("p", { text: "Checking. This may take half a minute." }));
    try {
      const verdict = await actions.api.check(name, editor.value);
      const place = view.exercises.findIndex((one) => one.name === name);
      said.replaceChildren(...practiceVerdict(verdict, view.exercises[place + 1], () => actions.setPanel("why")).filter(Boolean));
      if (name === view.name) keep({ isRight: verdict.outcome === "right" });
      list();
      if (verdict.run) practiceShow(verdict.run, name, store, actions);
    } catch (error) {
      said.replaceChildren(domNode("h3", { class: "is-bad", text: error.message }));
    }
    button.disabled = false;
    if (hadFocus && document.activeElement === document.body) button.focus();
    element.scrollTop = 0;
  };
  const editor = createPracticeEditor((source) => keep({ source, isRight: false }), check);
  const button = domNode("button", { type: "button", class: "tool is-main", text: "Check", title: "Ctrl+Enter", "data-practice": "check", onclick: check });
  const skeleton = () => view.exercises.find((one) => one.name === view.name).skeleton;
  const again = domNode("button", { type: "button", class: "tool", text: "Start over", onclick: () => editor.write(skeleton()) });
  const list = () => {
    const mark = ({ name }) => (view.progress[name]?.isRight ? "✓ " : "");
    choice.replaceChildren(...view.exercises.map((one, place) => domNode("option", { value: one.name, text: `${mark(one)}${place + 1}. ${one.title}` })));
    choice.value = view.name;
  };
  const open = (name) => {
    view.name = name;
    editor.value = view.progress[name]?.source ?? skeleton();
    said.replaceChildren();
    list();
  };
  choice.addEventListener("change", () => open(choice.value));
  const see = async ({ panel }) => {
    document.body.classList.toggle("is-practising", panel === "practice");
    if (panel !== "practice" || view.exercises) return;
    view.exercises = await actions.api.exercises();
    const next = view.exercises.find(({ name }) => !view.progress[name]?.isRight) ?? view.exercises[0];
    open(next.name);
    element.append(domNode("div", { class: "practice-head" }, choice, button, again), said, editor.element);
  };
  store.subscribe(see);
}
