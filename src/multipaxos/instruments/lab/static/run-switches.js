// The switches of the run panel: servers, seed, network, strategies, and one bug.

import { domNode } from "./dom.js";

const RUN_NETWORKS = [["held", "held: a person delivers each message"], ["automatic", "delivers by itself"]];

/** Make the switches for *choices*; *rewrite* is called on each change. */
export function createRunSwitches(catalogue, choices, rewrite) {
  const change = (patch) => rewrite({ ...choices, ...patch });
  return [runBasics(catalogue, choices, change), runStrategies(catalogue, choices, change), runBugs(catalogue, choices, change)];
}

function runField(words, input) {
  return domNode("label", { class: "run-field" }, domNode("span", { text: words }), input);
}

function runBasics(catalogue, choices, change) {
  const servers = domNode("input", { type: "number", min: "1", max: "9", value: String(choices.servers), "data-run": "servers" });
  servers.addEventListener("change", () => change({ servers: Math.max(1, Math.min(9, Math.round(Number(servers.value)) || 3)) }));
  const seed = domNode("input", { type: "number", min: "0", step: "1", value: String(choices.seed), "data-run": "seed" });
  seed.addEventListener("change", () => change({ seed: Math.max(0, Math.round(Number(seed.value)) || 0) }));
  const levels = catalogue.levels.map((level) => [level, `faults: ${level}`]);
  const network = domNode("select", { "data-run": "network" }, ...[...RUN_NETWORKS, ...levels].map(([value, words]) =>
    domNode("option", { value, text: words, selected: value === choices.network })));
  network.addEventListener("change", () => change({ network: network.value }));
  const master = domNode("input", { type: "checkbox", checked: choices.master, "data-run": "master" });
  master.addEventListener("change", () => change({ master: master.checked }));
  return domNode("div", { class: "run-basics" }, runField("servers", servers), runField("seed", seed), runField("network", network), runField("master leases", master));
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
    const box = domNode("input", { type: "checkbox", checked: isOn, disabled: whyNot !== "", "data-strategy": strategy.name });
    box.addEventListener("change", () => {
      const [added, without] = [new Set(choices.with), new Set(choices.without)];
      const [list, isListed] = strategy.on_request || added.has(strategy.name) ? [added, box.checked] : [without, !box.checked];
      if (isListed) list.add(strategy.name);
      else list.delete(strategy.name);
      change({ with: added, without });
    });
    return domNode("label", { class: "switch", title: `${strategy.says}${whyNot ? ` ${whyNot}` : ""}` }, box, domNode("span", { text: strategy.name }));
  });
  return domNode("fieldset", { class: "run-strategies" }, domNode("legend", { text: "Strategies" }), ...boxes);
}

function runBugs(catalogue, choices, change) {
  const select = domNode("select", { "aria-label": "A bug to be switched on", "data-run": "bug" }, domNode("option", { value: "", text: "none: the servers keep all rules" }),
    ...catalogue.bugs.map((bug) => domNode("option", { value: bug.name, text: `${bug.name}  (${bug.breaks.join(", ")})`, selected: bug.name === choices.bug })));
  const bug = catalogue.bugs.find((one) => one.name === choices.bug);
  select.addEventListener("change", () => {
    const chosen = catalogue.bugs.find((one) => one.name === select.value);
    change({ bug: select.value, master: choices.master || Boolean(chosen?.master) });
  });
  const story = bug ? [["It", bug.summary], ["Mistake", bug.mistake], ["Rule", bug.rule], ["Met", bug.met]].map(([name, words]) =>
    domNode("p", {}, domNode("b", { text: `${name}: ` }), domNode("span", { text: words }))) : [];
  return domNode("fieldset", { class: "run-bugs" }, domNode("legend", { text: "A bug on purpose" }), select, ...story);
}
