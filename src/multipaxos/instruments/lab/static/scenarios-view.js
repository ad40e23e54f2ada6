// The gallery of scenarios, and the question of the one that is open.

import { captionsOf } from "./captions.js";
import { controlButton } from "./controls.js";
import { domCut, domNode } from "./dom.js";

const SCENARIOS_TEXT_MAX = 1600;
const SCENARIOS_GROUPS = [
  [8, "Choosing one value"],
  [12, "Partitions, restarts and catching up"],
  [15, "Masters and their leases"],
  [Infinity, "Chains, clients, members and quorums"],
];

const scenariosNumber = ({ number }) => parseInt(number, 10);

/** Return the number, and the title up to its colon: what follows often gives the answer away. */
function scenariosTitle({ number, title }) {
  return [domNode("span", { class: "scenario-number dim", text: number }), domCut(title.split(":")[0], 140)];
}

function scenariosGallery(scenarios, open) {
  const groupOf = (scenario) => SCENARIOS_GROUPS.find(([last]) => scenariosNumber(scenario) <= last);
  const card = (scenario) => domNode(
    "button", { type: "button", class: "scenario-card box", "data-scenario": scenario.name, onclick: () => open(scenario.name) },
    domNode("b", {}, ...scenariosTitle(scenario)),
    domNode("span", { class: "dim", text: domCut(scenario.question, 240) }),
  );
  return SCENARIOS_GROUPS.flatMap((group) => [
    domNode("h3", { class: "dim", text: group[1] }),
    domNode("div", { class: "scenario-cards" }, ...scenarios.filter((one) => groupOf(one) === group).map(card)),
  ]);
}

/** Ask the question of *scenario*. Those with the same number are its variants, which can be compared with it. */
function scenariosQuestion(scenario, scenarios, compare) {
  const part = (name, text) => (text ? domNode("p", {}, domNode("b", { text: name }), domCut(text, SCENARIOS_TEXT_MAX)) : null);
  const variants = scenarios
    .filter((other) => other.name !== scenario.name && scenariosNumber(other) === scenariosNumber(scenario))
    .map((other) => controlButton(other.number, () => compare(other.name), { class: "link" }));
  return domNode(
    "section", { class: "scenario-question", tabindex: "-1", "aria-label": "Question" },
    domNode("h2", {}, ...scenariosTitle(scenario)),
    part("", scenario.question),
    domNode(
      "details", {}, domNode("summary", { text: "The answer" }),
      part("", scenario.answer), part("Why: ", scenario.why), part("Look at: ", scenario.look),
    ),
    variants.length ? domNode("p", { class: "bar" }, "Compare with", ...variants) : null,
  );
}

/** Make the panel in *element*. */
export function createScenariosView(element, store, actions) {
  const [question, gallery] = [domNode("div", {}), domNode("div", {})];
  element.append(question, gallery);
  let scenarios = null;
  const open = async (name) => {
    const payload = await actions.openScenario(name);
    if (payload === null) return;
    actions.goTo(captionsOf(payload)[0].at);
    question.firstChild.focus();
  };
  const compare = async (name) => {
    const before = store.state.branch;
    if (await actions.openScenario(name, { beside: true })) actions.compare(before);
  };
  const ask = () => {
    const scenario = store.state.run?.payload.scenario;
    question.replaceChildren(scenario ? scenariosQuestion(scenario, scenarios ?? [], compare) : "");
  };
  const load = async () => {
    scenarios = [];
    try {
      scenarios = await actions.api.ask("scenarios");
      gallery.replaceChildren(...scenariosGallery(scenarios, open));
      ask();
    } catch (error) {
      scenarios = null;
      gallery.replaceChildren(domNode("p", { text: domCut(error.message, 300) }));
    }
  };
  store.watch(ask, "run");
  store.watch(({ panel }) => panel === "scenarios" && scenarios === null && load(), "panel");
}
