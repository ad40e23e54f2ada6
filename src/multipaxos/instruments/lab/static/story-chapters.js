// The list of chapters, behind the title.

import { domNode } from "./dom.js";
import { pagesLinks } from "./pages.js";
import { createTheme } from "./theme.js";

/** Let *button* open the list of chapters in *dialog*. */
export function createStoryChapters(button, dialog, story) {
  const list = domNode("ol", {});
  const theme = domNode("button", { type: "button", text: "Light or dark" });
  const close = domNode("button", { type: "button", text: "Close", onclick: () => dialog.close() });
  createTheme(theme);
  dialog.append(list, domNode("p", { class: "pages" }, ...pagesLinks("Story")), domNode("p", {}, theme, close));
  dialog.addEventListener("click", (event) => event.target === dialog && dialog.close());
  button.addEventListener("click", () => {
    if (!story.frame) return;
    const chapters = story.titles.map((title, index) => {
      const isHere = index + 1 === story.chapter.number;
      const link = domNode("a", { href: `#${index + 1}.1`, "aria-current": isHere ? "true" : null, onclick: () => dialog.close() }, title);
      return domNode("li", {}, link);
    });
    list.replaceChildren(...chapters);
    dialog.showModal();
  });
}
