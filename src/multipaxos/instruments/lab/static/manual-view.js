// Manual control: every intervention is a command of the script; it forks the run at this instant.

import { controlButton, controlMenu, controlSelect } from "./controls.js";
import { domNode, domOncePerFrame } from "./dom.js";
import { manualAct, manualButton, manualFocusPicture, manualRow } from "./manual-act.js";
import { manualIsHeld, manualOfMessage, manualOfServer, manualTimersOf, manualWhyNot } from "./manual-commands.js";
import { createManualNetwork } from "./manual-network.js";

const MANUAL_MARGIN_PIXELS = 16; // between a menu and the edge of the window

/** Make the toolbar in *element*. */
export function createManualView(element, store, actions) {
  const quick = domNode("div", { class: "manual-quick bar", role: "toolbar", "aria-label": "What is selected" });
  const fills = {
    Messages: manualFillMessages,
    Servers: manualFillServers,
    Timers: manualFillTimers,
    Network: createManualNetwork(actions),
    Clients: manualFillClients,
    Time: manualFillTime,
  };
  const menus = Object.entries(fills).map(([words, fill]) => manualMenu(words, fill, store, actions));
  const toolbar = domNode("div", { class: "bar", role: "toolbar", "aria-label": "Interventions" }, ...menus);
  const note = domNode("p", { class: "dim" });
  element.append(toolbar, quick, note);
  const draw = () => {
    note.textContent = manualWhyNot(store.state.run, actions.api);
    toolbar.hidden = note.textContent !== "";
    const wasFocused = quick.contains(document.activeElement);
    quick.replaceChildren(...(toolbar.hidden ? [] : manualQuick(store.state, actions)));
    if (wasFocused) (quick.querySelector("button:not(:disabled)") ?? { focus: manualFocusPicture }).focus();
  };
  store.watch(domOncePerFrame(draw), "run", "at", "selection");
}

/** Make a menu that *fill* keeps up to date while it is open. */
function manualMenu(words, fill, store, actions) {
  const body = domNode("div", { class: "manual-body" });
  const draw = () => {
    if (!menu.open) return;
    fill(body, store.state, actions);
    manualPlace(body, menu.closest("#manual").getBoundingClientRect());
  };
  const menu = controlMenu(words, body, { class: "manual-menu", "data-manual": words.toLowerCase(), ontoggle: draw });
  store.watch(domOncePerFrame(draw), "run", "at");
  return menu;
}

/** Keep the *body* of a menu inside the window: below the toolbar's *box* if it fits there, else on the side with more room. */
function manualPlace(body, box) {
  const [above, below] = [box.top, innerHeight - box.bottom];
  const isUpward = body.scrollHeight + MANUAL_MARGIN_PIXELS > below && above > below;
  body.classList.toggle("is-upward", isUpward);
  body.style.maxHeight = `${(isUpward ? above : below) - MANUAL_MARGIN_PIXELS}px`;
}

/** The commands for the message or server that is selected, at hand without a menu. */
function manualQuick({ run, at, selection }, actions) {
  if (selection?.kind === "message" && run.inFlight(at).includes(selection.index)) {
    const message = run.payload.messages[selection.index];
    return [domNode("span", { class: "dim", text: `${message.kind} ${message.sender}→${message.receiver}` }),
      ...manualOfMessage(message, run.state(at).blocked).map(([words, command, whyNot]) => manualButton(words, [command], whyNot, actions))];
  }
  const server = selection?.kind === "server" ? run.state(at).servers[selection.uid] : null;
  if (!server) return [];
  return [domNode("span", { class: "dim", text: selection.uid }),
    ...manualOfServer(selection.uid, server, run.state(at).members).filter(([, , whyNot]) => whyNot === "").slice(0, 4)
      .map(([words, commands]) => manualButton(words, commands, "", actions))];
}

function manualFillMessages(body, { run, at }, actions) {
  const flying = run.inFlight(at).map((index) => run.payload.messages[index]);
  const rows = flying.slice(0, 60).map((message) =>
    manualRow(
      domNode("span", { class: "manual-words", text: `#${message.id} ${message.sender}→${message.receiver} ${message.text}`.slice(0, 80) }),
      ...manualOfMessage(message, run.state(at).blocked).map(([words, command, whyNot]) => manualButton(words, [command], whyNot, actions))));
  const all = [["deliver all", "deliver all"], ["lose all", "drop all"]].map(([words, command]) =>
    manualButton(words, [command], manualIsHeld(run, at) && flying.length ? "" : "no message is held for a person to deliver", actions));
  body.replaceChildren(manualRow(...all), ...(rows.length ? rows : [domNode("p", { text: "Nothing is on its way." })]));
}

function manualFillServers(body, { run, at }, actions) {
  const { servers, members } = run.state(at);
  body.replaceChildren(...Object.entries(servers).map(([uid, server]) =>
    manualRow(
      domNode("b", { text: uid.slice(0, 12) }),
      ...manualOfServer(uid, server, members).map(([words, commands, whyNot]) => manualButton(words, commands, whyNot, actions)))));
}

function manualFillTimers(body, { run, at }, actions) {
  const { servers } = run.state(at);
  body.replaceChildren(...Object.entries(servers).map(([uid, server]) => {
    const rate = domNode("input", { type: "number", min: "0.01", max: "100", step: "0.01", value: String(server.clock), "aria-label": `Rate of the clock of ${uid}` });
    const set = controlButton("set clock", () => manualAct(set, [`clock ${uid} ${rate.value}`], actions), { "data-clock": uid });
    const timers = manualTimersOf(run, at, uid, server);
    return manualRow(
      domNode("b", { text: uid.slice(0, 12) }),
      ...timers.map((timer) => manualButton(timer, [`fire ${uid} ${timer}`], "", actions)),
      domNode("span", { class: "manual-words", text: timers.length ? "" : "no timer runs" }), rate, set);
  }));
}

function manualFillClients(body, { run }, actions) {
  if (body.firstChild) return;
  const server = controlSelect(run.payload.servers, null, { "aria-label": "Server to be asked" });
  const value = domNode("input", { type: "text", maxlength: "60", placeholder: "value, without blanks", "aria-label": "Value to set", "data-client": "value" });
  const read = controlButton("read", () => manualAct(read, [`read ${server.value}`], actions), { "data-client": "read" });
  const form = domNode("form", { class: "bar" }, "a new client asks", server, "to set", value, controlButton("set", null, { type: "submit" }), read);
  form.addEventListener("submit", (event) => {
    event.preventDefault();
    const words = value.value.trim();
    if (words === "" || /\s/.test(words)) actions.notice("A value here is one word, without blanks.");
    else manualAct(form, [`propose ${server.value} ${words}`], actions);
  });
  body.replaceChildren(form);
}

function manualFillTime(body, _, actions) {
  if (body.firstChild) return;
  const steps = [["the next thing that is due", "steps 1"], ["ten things", "steps 10"], ["10 ms", "advance 10ms"], ["100 ms", "advance 100ms"], ["1 s", "advance 1s"], ["10 s", "advance 10s"]];
  body.replaceChildren(manualRow("let pass", ...steps.map(([words, command]) => manualButton(words, [command], "", actions))));
}
