// What messages say, and what a picture shows, in words.

/** What a message says while the story has no numbers yet: machines that sell tickets. */
const STORY_SHOP_TALK = {
  Prepare: () => ["May I sell it?"],
  Promise: () => ["Yes"],
  Accept: ({ value }) => [{ value }, "has it"],
  Accepted: () => ["Noted"],
};

const STORY_TALK = {
  Prepare: ({ number }) => [`Follow ${number}?`],
  Promise: ({ had }) => (had ? ["Yes. I have", { value: had[1] }, had[0]] : ["Yes"]),
  Accept: ({ value, number }) => ["Accept", { value }, number],
  Accepted: ({ value }) => ["Accepted", { value }],
  Nack: ({ promised }) => [`No: ${promised}`],
  Sync: () => ["What did I miss?"],
  Decided: () => ["Here it is"],
  CatchUp: () => ["Here it is"],
  WhereAreYou: () => ["Where are you?"],
  IAmAt: () => ["At slot 1"],
  Forward: ({ value }) => ["For you:", { value }],
};

/** Return the parts of what *message* says: texts, and values as `{ value }`. */
export function storyTalk(message, view) {
  const talk = (view === "tickets" ? STORY_SHOP_TALK[message.kind] : null) ?? STORY_TALK[message.kind];
  return talk ? talk(message) : [message.kind];
}

function storySaid(message, view) {
  const words = storyTalk(message, view).map((part) => part.value ?? part);
  return `${message.from} to ${message.to}: ${words.join(" ")}.`;
}

/** The views that draw neither votes nor stars. */
export const STORY_WITHOUT_CHOICES = new Set(["tickets", "list", "members"]);

function storyCardSaid({ blank, promised, accepted, list, members }, view) {
  if (blank) return ["has an empty disk"];
  if (view === "tickets") {
    const buyer = accepted?.[1] ?? list?.at(-1)?.[1];
    return [buyer ? `has sold the ticket to ${buyer}` : "has one ticket"];
  }
  const slots = list && `has ${list.map(([slot, value]) => `“${value}” in slot ${slot}`).join(", ")}`;
  if (view === "list") return [slots];
  if (view === "members") return [members && `counts ${members.join(", ")} as members`, slots];
  return [
    list && `knows ${list.map(([, value]) => value).join(", ")}`,
    promised && `promised ${promised}`,
    accepted && `accepted ${accepted[1]} under ${accepted[0]}`,
  ];
}

function storyLeaseSaid(name, [master, share]) {
  const left = share > 0 ? `${Math.ceil(100 * share)} percent` : "none";
  return `thinks ${master === name ? "it" : master} is master with ${left} of the lease left`;
}

function storyServerSaid(name, server, view) {
  const parts = [
    { down: "is down", asleep: "is asleep" }[server.status],
    server.backs_off && "is waiting",
    server.lease && storyLeaseSaid(name, server.lease),
    ...storyCardSaid(server, view),
  ].filter(Boolean);
  return `Server ${name} ${parts.join(", ") || "has written nothing"}.`;
}

function storyOrderSaid({ value, told, stale }) {
  if (told === "nothing") return "got no answer";
  if (value !== "read") return `${told === undefined ? "wants" : "got"} ${value}`;
  return told === undefined ? "asks who bought last" : `was told ${told}${stale ? ", which is out of date" : ""}`;
}

/** Describe *scene* for a screen reader: what the picture shows, and no more. */
export function storyDescription(scene, { view, around }) {
  const names = Object.keys(scene.servers);
  return [
    ...names.map((name) => storyServerSaid(name, scene.servers[name], view)),
    ...scene.orders.map((order) => `${order.at}’s customer ${storyOrderSaid(order)}.`),
    ...(scene.walls ?? []).map((place) => `The network is split between ${names[place - 1]} and ${names[place]}.`),
    ...around.map((members) => `A majority: ${members.join(", ")}.`),
    ...(around.length > 0 ? [] : scene.under_way).map((message) => `On its way, ${storySaid(message, view)}`),
    ...(STORY_WITHOUT_CHOICES.has(view) ? [] : scene.chosen).map(({ value, by }) => `${value} is chosen, by ${by.join(", ")}.`),
  ].join(" ");
}
