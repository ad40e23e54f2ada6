// An intervention is made: its menu closes, and the person goes on by pointer or by keys.

import { controlButton } from "./controls.js";
import { domNode } from "./dom.js";

/** Perform *commands*, asked for by *element*: a menu around it closes. */
export function manualAct(element, commands, actions) {
  const menu = element.closest("details");
  if (menu !== null) {
    // By keys one goes on at the menu; by pointer in the picture, where the page's keys act.
    const isByKeys = document.activeElement.matches(":focus-visible");
    menu.removeAttribute("open");
    if (isByKeys) menu.querySelector("summary").focus();
    else manualFocusPicture();
  }
  return actions.fork(commands);
}

/** Let the diagram have the focus that something else has lost. */
export function manualFocusPicture() {
  document.querySelector("#spacetime .st-scroll").focus({ preventScroll: true });
}

/** Make a button for *commands*; *whyNot* says why they make no sense now, and is empty if they do. */
export function manualButton(words, commands, whyNot, actions) {
  const command = commands.join("; ");
  const act = ({ target }) => manualAct(target, commands, actions);
  return controlButton(words, act, { title: whyNot || command, disabled: whyNot !== "", "data-command": command });
}

/** Make a row of a menu. */
export function manualRow(...children) {
  return domNode("div", { class: "manual-row bar" }, ...children);
}
