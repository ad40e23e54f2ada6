// The switches of the run panel: one bug, servers, seed, network, and strategies.

import { controlSelect, controlSwitch } from "./controls.js";
import { domClamp, domNode } from "./dom.js";

const RUN_NETWORKS = [["held", "held: a person delivers each message"], ["automatic", "delivers by itself"]];

/** Make the switches for *choices*; *rewrite* is called on each change. */
export function createRunSwitches(catalogue, choices, rewrite) {
  const change = (patch) => rewrite({ ...choices, ...patch });
  return [runBugs(catalogue, choices, change), runBasics(catalogue, choices, change), runStrategies(catalogue, choices, change)];
}

/** Make a field with its label; *take* gets it after each change. */
function runField(words, input, take) {
  input.addEventListener("change", () => take(input));
  return domNode("label", { class: "bar" }, words, input);
}

function runBasics(catalogue, choices, change) {
  const number = (name, limits) => domNode("input", { type: "number", value: choices[name], "data-run": name, ...limits });
  const networks = [...RUN_NETWORKS, ...catalogue.levels.map((level) => [level, `faults: ${level}`])];
  return domNode(
    "div",
    { class: "bar" },
    runField("servers", number("servers", { min: 1, max: 9 }), ({ value }) => change({ servers: domClamp(Math.round(value) || 3, 1, 9) })),
    runField("seed", number("seed", { min: 0 }), ({ value }) => change({ seed: Math.max(0, Math.round(value) || 0) })),
    runField("network", controlSelect(networks, choices.network, {}), ({ value }) => change({ network: value })),
    controlSwitch("master leases", null, (master) => change({ master }), { checked: choices.master }),
  );
}

function runStrategies(catalogue, choices, change) {
  const known = new Set(catalogue.strategies.map((strategy) => strategy.name));
  const own = [...choices.with].filter((name) => !known.has(name)).map((name) => (
    { name, says: "A strategy of your own.", removable: true, master_only: false, on_request: true }));
  const boxes = [...own, ...catalogue.strategies].map((strategy) => {
    const whyNot = strategy.on_request ? "" : !strategy.removable ? "Without it a server could break the promises of others: it cannot be left out."
      : strategy.master_only && !choices.master ? "It comes with master leases only." : "";
    const isOn = choices.with.has(strategy.name)
      || (!strategy.on_request && !choices.without.has(strategy.name) && !(strategy.master_only && !choices.master));
    const turn = (isTicked) => {
      const [added, without] = [new Set(choices.with), new Set(choices.without)];
      const [list, isListed] = strategy.on_request || added.has(strategy.name) ? [added, isTicked] : [without, !isTicked];
      if (isListed) list.add(strategy.name);
      else list.delete(strategy.name);
      change({ with: added, without });
    };
    const attributes = { checked: isOn, disabled: whyNot !== "", "data-strategy": strategy.name };
    return controlSwitch(strategy.name, `${strategy.says} ${whyNot}`.trim(), turn, attributes);
  });
  return domNode("fieldset", { class: "bar" }, domNode("legend", { text: "Strategies" }), ...boxes);
}

function runBugs(catalogue, choices, change) {
  const bugs = [["", "none: the servers keep all rules"], ...catalogue.bugs.map(({ name, breaks }) => [name, `${name}  (${breaks.join(", ")})`])];
  const select = controlSelect(bugs, choices.bug, { "aria-label": "A bug to be switched on", "data-run": "bug" });
  const bug = catalogue.bugs.find((one) => one.name === choices.bug);
  select.addEventListener("change", () => {
    const chosen = catalogue.bugs.find((one) => one.name === select.value);
    change({ bug: select.value, master: choices.master || Boolean(chosen?.master) });
  });
  const story = bug ? [["It", bug.summary], ["Mistake", bug.mistake], ["Rule", bug.rule], ["Met", bug.met]].map(([name, words]) =>
    domNode("p", {}, domNode("b", { text: `${name}: ` }), domNode("span", { text: words }))) : [];
  return domNode("fieldset", {}, domNode("legend", { text: "A bug on purpose" }), select, ...story);
}
