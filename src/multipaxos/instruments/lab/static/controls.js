// The controls that all pages are made of.

import { domCut, domNode } from "./dom.js";

export function controlButton(text, onclick, attributes = {}) {
  return domNode("button", { type: "button", class: "tool", text, onclick, ...attributes });
}

/** Make a button that shows only a *sign*; its *title* names it. */
export function controlSign(sign, title, onclick, attributes = {}) {
  const button = controlButton(null, onclick, { title, "aria-label": title, ...attributes });
  button.append(sign);
  return button;
}

/** Make a checkbox with its label; *change* gets whether it is ticked. */
export function controlSwitch(words, title, change, attributes = {}) {
  const box = domNode("input", { type: "checkbox", onchange: () => change(box.checked), ...attributes });
  return domNode("label", { class: "switch bar", title }, box, domNode("span", { text: words }));
}

/** Make the options of a list from *choices*, each a name or [value, words]. */
export function controlOptions(choices, chosen) {
  return choices.map((choice) => {
    const [value, text] = Array.isArray(choice) ? choice : [choice, domCut(choice, 24)];
    return domNode("option", { value, text, selected: value === chosen });
  });
}

export function controlSelect(choices, chosen, attributes) {
  return domNode("select", attributes, ...controlOptions(choices, chosen));
}

/** Make a menu around *body*. Escape closes it, and so do a press elsewhere and any other menu. */
export function controlMenu(words, body, attributes) {
  const summary = domNode("summary", { class: "tool", text: words });
  const menu = domNode("details", { name: "menu", ...attributes }, summary, body);
  body.classList.add("menu-body", "box");
  menu.addEventListener("keydown", (event) => {
    if (event.key !== "Escape" || !menu.open) return;
    menu.open = false;
    summary.focus();
    event.stopPropagation();
  });
  document.addEventListener("pointerdown", ({ target }) => {
    if (!menu.contains(target)) menu.open = false;
  });
  return menu;
}

/** Return the button that closes *dialog*; a click beside the dialog does that, too. */
export function controlClose(dialog) {
  dialog.onclick = ({ target }) => target === dialog && dialog.close();
  return controlButton("Close", () => dialog.close());
}
