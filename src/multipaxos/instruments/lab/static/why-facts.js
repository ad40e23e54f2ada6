// What a selection is about: the event, the message, the decision, proposal or violation behind it.

import { whyDecider } from "./why-decider.js";

function whyByEvent(list, index) {
  return list.find((each) => each.event === index) ?? null;
}

function whyMade({ proposals }, link, number) {
  return proposals.find((made) => made.proposal === number && made.link === link) ?? null;
}

/** Find the proposal that *event* sends or accepts first; the event is at most a few before or after. */
function whyProposalOf(payload, index) {
  const event = payload.events[index];
  const isAccept = event.kind === "sent" && event.message?.type === "Accept";
  return isAccept ? whyMade(payload, event.instance, event.message.proposal_id) : whyByEvent(payload.proposals, index);
}

function whyMessageFacts(payload, index) {
  const message = payload.messages[index];
  const proposal = message.kind === "Accept" ? whyMade(payload, message.link, message.proposal) : null;
  return { event: message.ended ?? message.sent, message, proposal };
}

/** Gather the facts of the selection of *state*: those of the event at its position if there is none. */
export function whyFacts(state) {
  const { payload } = state.run;
  const { selection } = state;
  if (selection?.kind === "message" && payload.messages[selection.index])
    return whyMessageFacts(payload, selection.index);
  if (selection?.kind === "server") {
    const told = (each) => each.server === selection.uid;
    const last = payload.events.slice(0, state.at).findLastIndex(told);
    return { event: Math.max(0, last), server: selection.uid };
  }
  // The last step of a running cluster is usually a routine message, so explain its newest decision instead.
  const isFollowing = !selection && payload.source === "live" && state.at >= payload.events.length;
  const newest = isFollowing && payload.decisions.at(-1);
  if (newest) return { event: newest.event, decision: newest, isNewest: true };
  const wanted = selection?.kind === "event" ? selection.index : whyDecider(payload, state.at);
  const event = Math.min(payload.events.length - 1, Math.max(0, wanted));
  return {
    event,
    decision: whyByEvent(payload.decisions, event),
    proposal: whyProposalOf(payload, event),
    violation: whyByEvent(payload.violations, event),
  };
}
