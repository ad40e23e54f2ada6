// The list of chapters, behind the title.

import { controlButton, controlClose } from "./controls.js";
import { domNode } from "./dom.js";
import { pagesLinks } from "./pages.js";
import { createTheme } from "./theme.js";

/** Let *button* open the list of chapters in *dialog*. */
export function createStoryChapters(button, dialog, story) {
  const list = domNode("ol", {});
  const theme = controlButton("Light or dark");
  createTheme(theme);
  dialog.append(list, domNode("p", { class: "pages" }, ...pagesLinks("Story")), domNode("p", { class: "bar" }, theme, controlClose(dialog)));
  button.addEventListener("click", () => {
    if (!story.frame) return;
    const chapters = story.chapter.contents.map(({ title, to, is_trip: isTrip }) => {
      const isHere = to === story.chapter.frames[0].name;
      const link = domNode("a", { href: `#${to}`, "aria-current": isHere ? "true" : null, onclick: () => dialog.close() }, title);
      return domNode("li", { class: isTrip && "is-trip dim" }, link, isTrip ? " · side trip" : null);
    });
    list.replaceChildren(...chapters);
    dialog.showModal();
  });
}
