// The lines of the example that do what a frame shows.

import { domNode } from "./dom.js";
import { pagesAddresses } from "./pages.js";

const STORY_SYNTAX = /("""[\s\S]*?"""|#.*)|\b(def|if|elif|else|for|in|is|not|and|or|return|while)\b/g;

/** Return *source* as nodes, with its comments dimmed and its keywords in bold. */
function storyHighlighted(source) {
  return source.split(STORY_SYNTAX).map((text, place) =>
    text && place % 3 ? domNode(place % 3 === 1 ? "i" : "b", { text }) : (text ?? ""));
}

/** Return a link to the example's guide, if the manual is there. */
export function storyGuideLink() {
  const { Manual: manual } = pagesAddresses();
  return manual ? domNode("a", { href: new URL("example/index.html", manual).href, text: "Read the example" }) : null;
}

/** Show *excerpts* in *dialog*. */
export function storyShowCode(dialog, excerpts) {
  dialog.replaceChildren(
    domNode("p", {}, storyGuideLink(), domNode("button", { type: "button", text: "Close", onclick: () => dialog.close() })),
    ...excerpts.flatMap(({ file, line, source }) => [
      domNode("h2", { text: `${file}, line ${line}` }),
      domNode("pre", { tabindex: 0 }, ...storyHighlighted(source)),
    ]),
  );
  dialog.onclick = (event) => event.target === dialog && dialog.close();
  dialog.showModal();
}
