// Manual control of the network: held or flowing; cut into groups, or one way, or whole.

import { controlButton, controlSelect } from "./controls.js";
import { domNode } from "./dom.js";
import { manualAct, manualButton, manualRow } from "./manual-act.js";
import { manualIsHeld } from "./manual-commands.js";

/** Return what fills the network's menu. It shows the groups that are in force, and keeps the user's changes until those change. */
export function createManualNetwork(actions) {
  let groups = new Map();
  let shown = null;
  return (body, { run, at }) => {
    const { blocked } = run.state(at);
    const servers = run.payload.servers;
    if (shown !== JSON.stringify([servers, blocked])) {
      shown = JSON.stringify([servers, blocked]);
      groups = manualGroupsInForce(servers, blocked);
    }
    const isManual = manualIsHeld(run, at);
    body.replaceChildren(
      manualRow(
        manualButton("hold all messages", ["hold"], isManual ? "they are held already" : "", actions),
        manualButton("let them flow", ["flow"], isManual ? "" : "they flow already", actions),
        manualButton("heal", ["heal"], blocked.length ? "" : "the network is whole", actions)),
      manualGroups(servers, groups, actions),
      manualOneWay(servers, actions),
      domNode("p", { class: "dim", text: "Or draw a wall in the ring: press between the servers and drag. With Shift, it stops one way only." }));
  };
}

/** Return each server's group. A server is in the first group with which it can still talk in some direction. */
function manualGroupsInForce(servers, blocked) {
  const isBlocked = (from, to) => blocked.some(([sender, receiver]) => sender === from && receiver === to);
  const sides = [];
  for (const uid of servers) {
    const side = sides.find((others) => others.some((other) => !isBlocked(uid, other) || !isBlocked(other, uid)));
    if (side) side.push(uid);
    else sides.push([uid]);
  }
  return new Map(sides.flatMap((side, index) => side.map((uid) => [uid, String(index + 1)])));
}

function manualGroups(servers, groups, actions) {
  const numbers = servers.map((_, index) => String(index + 1));
  const choices = servers.map((uid) => {
    const onchange = ({ target }) => groups.set(uid, target.value);
    const select = controlSelect(numbers, groups.get(uid), { "aria-label": `Group of ${uid}`, onchange });
    return domNode("label", { class: "bar" }, uid.slice(0, 12), select);
  });
  const cut = ({ target }) => {
    const sides = numbers.map((group) => servers.filter((uid) => (groups.get(uid) ?? "1") === group)).filter((side) => side.length);
    if (sides.length < 2) actions.notice("Put the servers into two groups at least.");
    else manualAct(target, [`partition ${sides.map((side) => side.join(" ")).join(" | ")}`], actions);
  };
  return manualRow("groups", ...choices, controlButton("cut them apart", cut, { "data-command": "partition" }));
}

function manualOneWay(servers, actions) {
  const from = controlSelect(servers, servers[0], { "aria-label": "Nothing from" });
  const to = controlSelect(servers, servers[1], { "aria-label": "Nothing to" });
  const block = ({ target }) => {
    if (from.value === to.value) actions.notice("A server's messages to itself never travel.");
    else manualAct(target, [`block ${from.value}->${to.value}`], actions);
  };
  return manualRow("nothing from", from, "to", to, controlButton("block this way", block, { "data-command": "block" }));
}
