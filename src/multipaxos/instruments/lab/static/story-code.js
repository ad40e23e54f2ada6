// The lines of the example that do what a frame shows.

import { controlClose } from "./controls.js";
import { domNode } from "./dom.js";
import { highlightPython } from "./highlight.js";
import { pagesAddresses } from "./pages.js";

/** Return a link to the example's guide, if the manual is there. */
export function storyGuideLink() {
  const { Manual: manual } = pagesAddresses();
  return manual ? domNode("a", { href: new URL("example/index.html", manual).href, text: "Read the example" }) : null;
}

/** Show *excerpts* in *dialog*. */
export function storyShowCode(dialog, excerpts) {
  dialog.replaceChildren(
    domNode("p", { class: "bar" }, storyGuideLink(), controlClose(dialog)),
    ...excerpts.flatMap(({ file, line, source }) => [
      domNode("h2", { class: "dim", text: `${file}, line ${line}` }),
      domNode("pre", { tabindex: 0 }, ...highlightPython(source)),
    ]),
  );
  dialog.showModal();
}
