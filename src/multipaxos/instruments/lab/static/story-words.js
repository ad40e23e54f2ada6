// What messages say, and what a picture shows, in words.

/** What a message says while the story has no numbers yet: machines that sell tickets. */
const STORY_SHOP_WORDS = {
  Prepare: () => ["May I sell it?"],
  Promise: ({ had }) => (had ? ["Only to", { value: had[1] }] : ["Yes"]),
  Accept: ({ value }) => ["Keep it for", { value }],
  Accepted: () => ["Noted"],
  Nack: () => ["No"],
};

/** What a message says until the story has given it a name. */
const STORY_PLAIN_WORDS = {
  Prepare: ({ number }) => [`Follow ${number}?`],
  Promise: ({ had }) => (had ? ["Yes. I have", { value: had[1] }, had[0]] : ["Yes"]),
};

const STORY_WORDS = {
  Prepare: ({ number }) => [`Prepare ${number}`],
  Promise: ({ had, number }) => (had ? ["Promise, had", { value: had[1] }, had[0]] : [`Promise ${number}`]),
  Accept: ({ value, number }) => ["Accept", { value }, number],
  Accepted: ({ value }) => ["Accepted", { value }],
  Nack: ({ promised }) => [`No: ${promised}`],
  Sync: () => ["What did I miss?"],
  Decided: () => ["Here it is"],
  CatchUp: () => ["Here it is"],
  WhereAreYou: () => ["Where are you?"],
  IAmAt: () => ["I am here"],
  Forward: () => ["Please propose this"],
};

/** Return the parts of what *message* says: texts, and values as `{ value }`. */
export function storyMessageWords(message, { view, isPlain }) {
  const early = view === "tickets" ? STORY_SHOP_WORDS : isPlain ? STORY_PLAIN_WORDS : {};
  return (early[message.kind] ?? STORY_WORDS[message.kind])?.(message) ?? [message.kind];
}

/** Say *message* for a screen reader. */
export function storySaid(message, look) {
  const words = storyMessageWords(message, look).map((part) => part.value ?? part);
  return `${message.from} to ${message.to}: ${words.join(" ")}${message.held ? ", held back" : ""}.`;
}

/** Tell whether the picture has stars. Views without votes have none, unless the reader has made two values. */
export function storyHasChoices({ chosen }, { view, isTouched, hasStars }) {
  return (hasStars && !["tickets", "list", "members"].includes(view)) || (isTouched && new Set(chosen.map(({ value }) => value)).size > 1);
}

function storyCardSaid({ blank, promised, accepted, list, members }, view) {
  if (blank) return ["has an empty disk"];
  if (view === "tickets") {
    const buyer = list?.[0][1] ?? accepted?.[1];
    return [buyer ? `${list ? "has sold the ticket to" : "keeps the ticket for"} ${buyer}` : "has one ticket"];
  }
  if (view === "attempts") return [promised && `has the number ${promised}`];
  const slots = list && `has ${list.map(([slot, value]) => `“${value}” in slot ${slot}`).join(", ")}`;
  if (view === "list") return [slots];
  if (view === "members") return [members && `counts ${members.join(", ")} as members`, slots];
  return [
    list && `knows ${list.map(([, value]) => value).join(", ")}`,
    promised && `promised ${promised}`,
    accepted && `accepted ${accepted[1]} under ${accepted[0]}`,
  ];
}

function storyLeaseSaid(name, [master, , seconds]) {
  return `thinks ${master === name ? "it" : master} is master with ${seconds} seconds of the lease left`;
}

function storyServerSaid(name, server, view) {
  const parts = [
    { down: "is down", asleep: "is asleep" }[server.status],
    server.voteless && "may not vote",
    server.backs_off && "is waiting",
    server.lease && storyLeaseSaid(name, server.lease),
    ...storyCardSaid(server, view),
  ].filter(Boolean);
  return `Server ${name} ${parts.join(", ") || "has written nothing"}.`;
}

function storyOrderSaid({ value, told, stale }) {
  if (told === "nothing") return "got no answer";
  if (told === "sold out") return `wanted ${value}, but the ticket is gone`;
  if (value !== "read") return `${told === undefined ? "wants" : "got"} ${value}`;
  return told === undefined ? "asks who bought last" : `was told ${told}${stale ? ", which is out of date" : ""}`;
}

/** Describe *scene* for a screen reader: what the picture shows, and no more. */
export function storyDescription(scene, look) {
  const { view, around, labels } = look;
  const names = Object.keys(scene.servers);
  return [
    ...names.map((name) => storyServerSaid(name, scene.servers[name], view)),
    ...scene.orders.map((order) => `${order.at}’s customer ${storyOrderSaid(order)}.`),
    ...(scene.walls ?? []).map((place) => `The network is split between ${names[place - 1]} and ${names[place]}.`),
    ...around.map((members, index) => `A majority${labels[index] ? `, ${labels[index]}` : ""}: ${members.join(", ")}.`),
    ...(around.length > 0 ? [] : scene.under_way).map((message) => `On its way, ${storySaid(message, look)}`),
    ...(storyHasChoices(scene, look) ? scene.chosen : []).map(({ value, by }) => `${value} is chosen, by ${by.join(", ")}.`),
  ].join(" ");
}
