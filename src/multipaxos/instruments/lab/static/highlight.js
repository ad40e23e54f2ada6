// Python as coloured lines. The text only ever goes into text nodes.

import { domNode } from "./dom.js";

const PYTHON_KEYWORDS =
  "and|as|assert|break|class|continue|def|del|elif|else|except|finally|for|from|global|if|import|in|is|lambda|" +
  "nonlocal|not|or|pass|raise|return|try|while|with|yield";

/** Each group names a kind of token. A string that is still being typed ends with its line, or the text. */
const PYTHON_TOKENS = new RegExp(
  [
    String.raw`(?<comment>#.*)`,
    String.raw`(?<prose>"{3}[^]*?(?:"{3}|$)|'{3}[^]*?(?:'{3}|$))`,
    String.raw`(?<constant>"(?:\\.|[^"\\\n])*"?|'(?:\\.|[^'\\\n])*'?|\b(?:\d[\w.]*|True|False|None)\b)`,
    String.raw`(?<keyword>\b(?:${PYTHON_KEYWORDS})\b)`,
    String.raw`(?<name>\b(?<=\b(?:def|class) )\w+)`,
  ].join("|"),
  "g",
);

/** Return one element for each line of *source*. */
export function highlightPython(source) {
  const lines = [domNode("div", {})];
  const add = (text, kind) => {
    text.split("\n").forEach((part, place) => {
      if (place > 0) lines.push(domNode("div", {}));
      if (part) lines.at(-1).append(kind ? domNode("span", { class: `is-${kind}`, text: part }) : part);
    });
  };
  let end = 0;
  for (const token of source.matchAll(PYTHON_TOKENS)) {
    add(source.slice(end, token.index));
    add(token[0], Object.keys(token.groups).find((kind) => token.groups[kind] !== undefined));
    end = token.index + token[0].length;
  }
  add(source.slice(end));
  return lines;
}
