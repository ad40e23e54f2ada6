// Tap a server or a message, and a menu beside it offers what can be done to it.

import { domNode, domPart } from "./dom.js";
import { storyMarked } from "./story-text.js";

const STORY_MENU_GAP = 8; // pixels between the menu and its target, or the edge of the window

/** Put *menu* below *box*, or above it if there is no room. */
function storyMenuPlace(menu, box) {
  const { offsetWidth: width, offsetHeight: height } = menu;
  const within = (value, most) => `${Math.max(STORY_MENU_GAP, Math.min(value, most - STORY_MENU_GAP))}px`;
  const below = box.bottom + STORY_MENU_GAP;
  menu.style.left = within(box.left + box.width / 2 - width / 2, innerWidth - width);
  menu.style.top = within(below + height < innerHeight ? below : box.top - STORY_MENU_GAP - height, innerHeight - height);
}

/** Let the targets in the picture on *screen* open their menus; *make* is called with the move that is chosen. */
export function createStoryMenu(screen, make) {
  const menu = domPart("menu");
  const open = (event) => {
    const name = event.target.closest("[data-target]")?.dataset.target;
    if (!screen.offers[name]) return;
    event.preventDefault();
    // Moves are made in the picture that a motion leads to.
    screen.settle();
    const target = screen.svg.querySelector(`[data-target="${name}"]`);
    if (target === null) return;
    const choose = (move) => {
      menu.hidePopover();
      screen.svg.focus({ preventScroll: true });
      make(move);
    };
    menu.replaceChildren(...screen.offers[name].map(([label, move]) =>
      domNode("button", { type: "button", "data-move": move, onclick: () => choose(move) }, ...storyMarked(label))));
    menu.ariaLabel = target.ariaLabel;
    target.focus({ preventScroll: true }); // The focus returns there when the menu closes.
    menu.showPopover();
    storyMenuPlace(menu, (target.querySelector(".face") ?? target).getBoundingClientRect());
    menu.firstChild.focus();
  };
  screen.svg.addEventListener("click", open);
  screen.svg.addEventListener("keydown", (event) => ["Enter", " "].includes(event.key) && open(event));
  menu.addEventListener("keydown", (event) => {
    const way = { ArrowDown: "nextSibling", ArrowUp: "previousSibling" }[event.key];
    if (!way) return;
    event.preventDefault();
    event.target[way]?.focus();
  });
}
