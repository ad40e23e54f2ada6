// The branches of a run: a tab each, and two of them side by side.

import { branchTitles } from "./branch-difference.js";
import { controlButton, controlSign } from "./controls.js";
import { domCut, domNode, domSeconds } from "./dom.js";
import { manualFocusPicture } from "./manual-act.js";

function branchTab(branch, index, state, actions) {
  const [isShown, isCompared] = [index === state.branch, index === state.compare];
  const words = domCut(branch.name, 60);
  const name = controlButton(null, () => actions.showBranch(index), {
    class: "branch-name",
    title: domCut(branch.name, 400),
    "aria-pressed": String(isShown),
    "data-branch": index,
  });
  name.append(domNode("span", { class: "one-line", text: words }));
  if (branch.forkedAt !== null) name.append(domNode("small", { class: "dim", text: `from event ${branch.forkedAt}` }));
  const compare = controlButton("⇆", () => actions.compare(isCompared ? null : index), {
    class: "branch-tool",
    title: isCompared ? "End the comparison" : "Show it beside the run that is shown",
    "aria-label": `Compare with ${words}`,
    "aria-pressed": String(isCompared),
    "data-compare": index,
  });
  const close = controlSign("×", `Close ${words}`, () => actions.closeBranch(index), { class: "branch-tool" });
  const look = isShown ? "is-shown" : isCompared ? "is-compared" : "";
  return domNode("li", { class: `branch box ${look}` }, name, !isShown && compare, close);
}

/** Make the tabs of the branches in *element*. */
export function createBranchView(element, store, actions) {
  const list = domNode("ul", { class: "branch-list" });
  element.append(list);
  const draw = (state) => {
    element.hidden = state.branches.length < 2;
    const hadFocus = list.contains(document.activeElement);
    list.replaceChildren(...state.branches.map((branch, index) => branchTab(branch, index, state, actions)));
    if (hadFocus) list.querySelector(`[data-branch="${state.branch}"]`)?.focus();
  };
  store.watch(draw, "branches", "branch", "compare");
}

function branchCounts({ payload: { totals, violations } }) {
  return {
    messages: totals.messages,
    lost: totals.lost,
    rounds: totals.rounds,
    "wasted rounds": totals.wasted_rounds,
    decisions: totals.decisions,
    time: domSeconds(totals.seconds),
    broken: [...new Set(violations.map(({ name }) => name.split(" ")[0]))].join(", ") || "none",
  };
}

function branchTotals(run, other) {
  const others = branchCounts(other);
  return Object.entries(branchCounts(run)).map(([name, count]) =>
    domNode(
      "div",
      { class: "bar" },
      domNode("dt", { class: "dim", text: name }),
      domNode("dd", { class: others[name] !== count && "differs", text: count }),
    ),
  );
}

/** Make the line above and the counts below a diagram: shown while two runs are compared. */
export function createBranchSummary(element, store, actions, { compared = false } = {}) {
  const name = domNode("h2", { class: "branch-title one-line" });
  const close = controlButton("Close comparison", () => actions.compare(null), {
    title: "Show one run, with the ring and the panels (Esc)", hidden: !compared, "data-compare": "close",
  });
  const head = domNode("div", { class: "branch-head bar is-spread" }, name, close);
  const totals = domNode("dl", { class: "branch-totals bar" });
  element.prepend(head);
  element.append(totals);
  const draw = (state) => {
    const mine = compared ? state.branches[state.compare] : state.branches[state.branch];
    const theirs = compared ? state.branches[state.branch] : state.branches[state.compare];
    const isOn = state.compare !== null && Boolean(mine) && Boolean(theirs);
    const wasFocused = compared && element.contains(document.activeElement);
    head.hidden = !isOn;
    totals.hidden = !isOn;
    if (compared) element.hidden = !isOn;
    if (!isOn && wasFocused) manualFocusPicture();
    if (!isOn) return;
    // A narrow window has no room for the button that asked for the comparison.
    if (compared && !document.activeElement.checkVisibility()) close.focus();
    name.textContent = domCut(branchTitles(mine, theirs)[0], 80);
    totals.replaceChildren(...branchTotals(mine.run, theirs.run));
  };
  store.watch(draw);
}
