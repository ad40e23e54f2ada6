// What a selection has to do with: its causes and its ends, as keys of items in the diagram.

/** Return the keys of the messages that the events at these *places* send, deliver or drop. */
function spacetimeMessagesOf(layout, places) {
  return places.flatMap((place) => layout.messagesAt.get(place) ?? []).map((message) => `m${message}`);
}

/** Return the places of the events of the *step* that begins there, as far as they are near. */
function spacetimeEventsOf({ steps }, step) {
  return [...steps.subarray(step, step + 400)].flatMap((first, offset) => (first === step ? [step + offset] : []));
}

function spacetimeOfEvent(layout, index) {
  const step = layout.steps[index];
  return [`e${index}`, `e${step}`, ...spacetimeMessagesOf(layout, index === step ? spacetimeEventsOf(layout, step) : [step, index])];
}

function spacetimeOfMessage(layout, index) {
  const { sent, ended } = layout.payload.messages[index];
  const keys = [`m${index}`];
  if (sent !== null) keys.push(`e${layout.steps[sent]}`, ...spacetimeMessagesOf(layout, [layout.steps[sent]]));
  if (ended !== null) keys.push(...spacetimeEventsOf(layout, ended).map((place) => `e${place}`));
  return keys;
}

function spacetimeOfDecision(layout, decision) {
  const { event: until, proposal, link, acceptors: receivers } = decision;
  const keys = [`e${until}`];
  layout.payload.messages.forEach((message, index) => {
    if (message.kind !== "Accept" || message.proposal !== proposal || message.link !== link) return;
    if (message.ended !== null && message.ended <= until && receivers.includes(message.receiver))
      keys.push(`m${index}`);
  });
  layout.payload.events.forEach((event, index) => {
    if (event.kind !== "accepted" || event.proposal_id !== proposal || event.instance !== link) return;
    if (receivers.includes(event.server) && index <= until + 3) keys.push(`e${index}`);
  });
  return keys;
}

/** Return the keys of the items that belong to *selection*, the selected one first. */
export function spacetimeRelated(selection, layout) {
  if (!selection || selection.index === undefined) return [];
  const { events, messages, decisions } = layout.payload;
  const { kind, index } = selection;
  if (kind === "event" && events[index]) {
    const decision = decisions.find((each) => each.event === index);
    return decision ? spacetimeOfDecision(layout, decision) : spacetimeOfEvent(layout, index);
  }
  if (kind === "message" && messages[index]) return spacetimeOfMessage(layout, index);
  return [];
}
