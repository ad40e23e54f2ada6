// The text below a picture: the words, a question with its answers, and an optional note.

import { domNode } from "./dom.js";

const STORY_MARKS = /\*([^*]+)\*|\[([^\]]+)\]\((https:[^)\s]+)\)|(“?)(?<![\p{L}\d.])([w-z])(?![\p{L}\d])([\p{P}]*)/gu;

/** Return *text* as nodes: `*so*` is emphasized, a value has its colour, a link leads out. */
export function storyMarked(text) {
  const nodes = [];
  let at = 0;
  for (const found of text.matchAll(STORY_MARKS)) {
    const [whole, emphasized, words, address, opening, value, closing] = found;
    nodes.push(text.slice(at, found.index));
    if (emphasized) nodes.push(domNode("em", {}, ...storyMarked(emphasized)));
    else if (address) nodes.push(domNode("a", { href: address, target: "_blank", rel: "noreferrer", text: words }));
    else nodes.push(domNode("span", { class: "together" }, opening, domNode("span", { class: `value is-${value}`, text: value }), closing));
    at = found.index + whole.length;
  }
  return [...nodes, text.slice(at)].filter((node) => node !== "");
}

function storyNote(note) {
  return domNode("details", { class: "note" }, domNode("summary", { text: "More" }), domNode("p", {}, ...storyMarked(note)));
}

/** Say what *frame* says; `answered` is what the reader answered just before. */
export function storySay(element, frame, answered) {
  const said = answered
    ? domNode("p", { class: answered.right ? "said is-right" : "said" }, answered.right ? "Right: " : "You said: ", answered.words)
    : null;
  element.replaceChildren(
    ...[
      said,
      domNode("p", { class: "words" }, ...storyMarked(frame.words)),
      frame.question ? domNode("p", { class: "question", id: "question" }, ...storyMarked(frame.question.words)) : null,
      frame.note ? storyNote(frame.note) : null,
    ].filter(Boolean),
  );
}

/** Offer the answers of *frame* as buttons. */
export function storyAnswers(element, frame, answer) {
  const answers = frame.question?.answers ?? [];
  const buttons = answers.map((one) => domNode("button", { type: "button", "data-answer": one.words, onclick: () => answer(one) }, ...storyMarked(one.words)));
  element.hidden = buttons.length === 0;
  element.replaceChildren(...buttons);
}
