// The page of `multipaxos attack --lab`. The lab's server knows the run; this shows one step of it.

import { createAskServer } from "./ask-server.js";
import { attackPicture } from "./attack-picture.js";
import { controlButton } from "./controls.js";
import { domClamp, domNode, domPart } from "./dom.js";
import { createTheme } from "./theme.js";

const ask = createAskServer("multipaxos attack --lab");
const beforeForks = [];
let shown = null;
let wanted = 0; // the step that was asked for last, which may not be shown yet
let asked = 0;

async function show(request) {
  const mine = ++asked;
  try {
    const view = await ask("attack", request);
    if (mine !== asked) return;
    if (request.fork) beforeForks.push({ run: shown.run, step: shown.step });
    shown = view;
    wanted = view.step;
    draw(view);
    domPart("notice").hidden = true;
  } catch (error) {
    domPart("notice").textContent = error.message;
    domPart("notice").hidden = false;
  }
}

function goTo(step) {
  if (shown === null) return;
  wanted = domClamp(step, 0, shown.steps);
  show({ run: shown.run, step: wanted });
}

function draw(view) {
  domPart("verdict").textContent = view.violation ?? "No rule is broken in this run.";
  domPart("verdict").className = view.violation ? "is-bad" : "is-good";
  domPart("undo").hidden = beforeForks.length === 0;
  domPart("slider").max = view.steps;
  domPart("slider").value = view.step;
  domPart("position").textContent = `step ${view.step} of ${view.steps}`;
  domPart("picture").replaceChildren(...attackPicture(view, domPart("picture").scrollWidth, goTo));
  domPart("picture").querySelector(".is-now")?.scrollIntoView({ block: "nearest" });
  const cards = [currentCard(view), ...view.nodes.map(nodeCard), inFlightCard(view), logCard(view)];
  domPart("side").replaceChildren(...cards.filter(Boolean));
}

/** Return a button that takes the step *fork* after *step* steps; nothing if the run cannot fork. */
function forkButton(text, fork, step = shown.step) {
  if (!shown.forks) return null;
  return controlButton(text, () => show({ run: shown.run, step, fork }));
}

function card(attributes, heading, ...children) {
  return domNode("section", { class: "box", ...attributes }, domNode("h2", { class: "bar" }, ...heading), ...children);
}

function currentCard({ current, step }) {
  if (!current?.message) return null;
  const { action, sender, node } = current.step;
  const lose = action === "deliver" && forkButton("Lose it instead", { ...current.step, action: "lose" }, step - 1);
  const heading = [domNode("span", { text: `Step ${step}: ${sender} → ${node}` }), lose];
  return card({ id: "current" }, heading, domNode("pre", { text: JSON.stringify(current.message.body) }));
}

function nodeCard({ name: node, up, state, disk, timers }) {
  const buttons = up
    ? [forkButton("Send a request", { action: "request", node }), forkButton("Crash", { action: "crash", node })]
    : [forkButton("Restart", { action: "restart", node })];
  const line = (name, text) => [domNode("dt", { class: "dim", text: name }), domNode("dd", { text })];
  const facts = [
    ...Object.entries(state).flatMap(([name, value]) => line(name, value)),
    ...Object.entries(disk).flatMap(([name, value]) => line(`${name} (disk)`, value)),
  ];
  return card(
    { "data-node": node, class: up ? "box" : "box is-down" },
    [domNode("span", { text: up ? node : `${node} is down` }), ...buttons],
    domNode("dl", {}, ...facts),
    ...timers.map((name) => forkButton(`Fire timer ${name}`, { action: "timer", node, name })),
  );
}

function inFlightCard({ inFlight, nodes }) {
  if (inFlight.length === 0) return null;
  const isUp = (name) => nodes.some((node) => node.name === name && node.up);
  const items = inFlight.map(({ step, words }) =>
    domNode(
      "li",
      { class: "bar" },
      domNode("span", { text: `${step.sender} → ${step.node} ${words}`, title: words }),
      isUp(step.node) ? forkButton("Deliver", step) : null,
      forkButton("Lose", { ...step, action: "lose" }),
    ),
  );
  return card({ id: "in-flight" }, ["Sent, and not delivered"], domNode("ul", {}, ...items));
}

function logCard({ log }) {
  return log.length ? card({}, ["Last printed lines and errors"], domNode("pre", { text: log.join("\n") })) : null;
}

createTheme(domPart("theme"));
domPart("back").addEventListener("click", () => goTo(wanted - 1));
domPart("forward").addEventListener("click", () => goTo(wanted + 1));
domPart("slider").addEventListener("input", (event) => goTo(event.target.valueAsNumber));
domPart("undo").addEventListener("click", () => show(beforeForks.pop()));
document.addEventListener("keydown", (event) => {
  const step = { ArrowLeft: wanted - 1, ArrowRight: wanted + 1, Home: 0, End: Infinity }[event.key];
  if (step === undefined || event.altKey || event.ctrlKey || event.metaKey) return;
  event.preventDefault();
  goTo(step);
});
show({});
