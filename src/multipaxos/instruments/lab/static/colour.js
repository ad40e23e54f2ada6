// Colour stands for a value, as in the story. A proposal has the colour of the value that it proposes.

import { domOncePerObject } from "./dom.js";
import { runBareWords } from "./run-words.js";

const COLOUR_NAMES = ["x", "z", "y", "w"];

/** Find the value of each proposal of a run, and name its colour. The story's values keep theirs; others take turns with the rest. */
const colourOfProposals = domOncePerObject(({ events, values: words }) => {
  const values = new Map();
  events.forEach(({ instance, message }, place) => {
    if (message?.value) values.set(`${instance} ${message.proposal_id}`, runBareWords(words[place]));
  });
  const all = [...new Set(values.values())];
  const free = COLOUR_NAMES.filter((name) => !all.includes(name));
  const others = all.filter((value) => !COLOUR_NAMES.includes(value));
  const names = new Map(others.map((value, place) => [value, free[place % free.length]]));
  return { values, names: new Map([...COLOUR_NAMES.map((name) => [name, name]), ...names]) };
});

function colourName(run, link, proposal) {
  const { values, names } = colourOfProposals(run.payload);
  return names.get(values.get(`${link} ${proposal}`));
}

/** Return the CSS colour of the value with these *words*. */
export function valueColour(run, words) {
  const name = colourOfProposals(run.payload).names.get(runBareWords(words));
  return name ? `var(--${name}-line)` : "var(--ink-dim)";
}

/** Return the CSS colour for lines and print about *proposal* in *link*; plain ink if it proposes no value. */
export function proposalColour(run, link, proposal) {
  const name = colourName(run, link, proposal);
  return name ? `var(--${name}-line)` : proposal ? "var(--ink)" : "var(--ink-dim)";
}

/** Give the stars and banners in *element* the colour of *proposal* in *link*. */
export function colourChoice(element, run, link, proposal) {
  const name = colourName(run, link, proposal) ?? "x";
  element.style.setProperty("--chosen", `var(--${name})`);
  element.style.setProperty("--chosen-edge", `var(--${name}-line)`);
}
