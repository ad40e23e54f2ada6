// The invariants as lamps: whole or broken at this instant.

import { domNode, domSay } from "./dom.js";
import { runEvidence, runEvidenceWords, runNames } from "./run-evidence.js";

const LAMPS_STATES = {
  holds: ["✓", "holds"],
  broken: ["✗", "is broken"],
  open: ["·", "not checked yet"],
  unchecked: ["·", "not checked in this trace"],
};

/** Make the row of lamps in *element*. */
export function createLampsView(element, store, actions) {
  const list = domNode("ul", { class: "lamps bar" });
  const all = domNode("button", { type: "button", class: "lamps-all", "aria-expanded": "false", "data-lamps": "all" });
  all.addEventListener("click", () => {
    const isOpen = element.classList.toggle("is-open");
    all.setAttribute("aria-expanded", String(isOpen));
  });
  element.append(all, list);
  store.watch(({ run }) => run && list.replaceChildren(
    ...run.payload.invariants.map((invariant) => lampsOne(invariant, store, actions)),
    domNode("li", { class: "lamps-evidence dim", text: runEvidenceWords(run.payload) }),
  ), "run");
  const draw = ({ run, at }) => {
    if (run === null) return;
    const { broken } = run.state(at);
    lampsSum(all, Object.keys(broken).length);
    run.payload.invariants.forEach((invariant, place) => {
      const judged = lampsState(invariant, place, broken, run, at);
      lampsShow(list.children[place].firstChild, invariant, judged, lampsEvidence(run.payload));
    });
  };
  store.watch(draw);
}

/** Say in one line how things stand: what an invariant is, matters once one breaks. */
function lampsSum(button, broken) {
  button.dataset.state = broken ? "broken" : "holds";
  domSay(button, broken ? `✗ ${broken} ${broken === 1 ? "invariant is" : "invariants are"} broken` : "✓ All invariants hold so far");
}

function lampsOne(invariant, store, actions) {
  const [number, name] = invariant.name.split(" ");
  const choose = () => {
    const { run, at } = store.state;
    const index = run.state(at).broken[invariant.name];
    if (index === undefined) return;
    actions.select({ kind: "event", index: run.payload.violations[index].event });
  };
  return domNode("li", {},
    domNode("button", { type: "button", class: "lamp bar is-spread", "data-lamp": number, onclick: choose },
      domNode("span", { class: "lamp-sign", "aria-hidden": "true" }),
      domNode("b", { text: number }),
      domNode("span", { class: "lamp-name", text: name }),
      domNode("span", { class: "lamp-harm", text: invariant.harm })));
}

/** What the clients saw is judged at a run's end; whether it goes on for ever, no finite run tells. */
function lampsState(invariant, place, broken, run, at) {
  if (Object.hasOwn(broken, invariant.name)) return "broken";
  const isOfClients = place === 10;
  const isOfProgress = place === 11;
  if (isOfProgress || (isOfClients && at < run.events.length)) return "open";
  return run.payload.judged.includes(invariant.name) ? "holds" : "unchecked";
}

/** Say whose evidence is missing: what is not seen of their votes is believed. */
function lampsEvidence(payload) {
  const { unseen } = runEvidence(payload);
  if (!unseen.size) return "";
  const missing = runNames([...unseen]);
  return ` This is ${runEvidenceWords(payload)}: the votes of ${missing} that it needs are believed, for ${missing} ${unseen.size > 1 ? "are" : "is"} not in this trace.`;
}

function lampsShow(lamp, invariant, state, evidence) {
  if (lamp.dataset.state === state) return;
  lamp.dataset.state = state;
  const [sign, words] = LAMPS_STATES[state];
  lamp.firstChild.textContent = sign;
  const told = `${invariant.name}: ${invariant.rule}. It ${words.startsWith("not") ? "is" : ""} ${words}.`.replace("  ", " ");
  const whole = state === "holds" ? `${told}${evidence}` : told;
  lamp.title = whole;
  lamp.setAttribute("aria-label", whole);
  lamp.disabled = state !== "broken";
}
