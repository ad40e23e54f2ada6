// The members, known as soon as any server reports them.

/** Parse a `members` event: who votes from which link on, and who is expected. */
export function runMembersOf({ charter }) {
  const named = (isThere) => charter.members.filter(({ birth }) => Boolean(birth) === isThere).map(({ uid }) => uid);
  return { from: charter.since + 1, voters: named(true), expected: named(false) };
}

/** Find where *events* tell first of each change of the members: by the place of the event. */
export function runMemberChanges(events) {
  const changes = new Map();
  let from = -1;
  events.forEach((event, index) => {
    if (event.kind !== "members" || event.charter.since < from) return;
    const members = runMembersOf(event);
    from = members.from;
    changes.set(index, members);
  });
  return changes;
}

/**
 * Tell what server *uid* is under *members*: a member, expected, or outside; null: everybody is one. Who
 * is in a life that is *unnamed* is expected.
 */
export function runStanding(members, uid, isUnnamed = false) {
  if (members && isUnnamed && members.voters.includes(uid)) return "expected";
  if (!members || members.voters.includes(uid)) return "member";
  return members.expected.includes(uid) ? "expected" : "outside";
}

/**
 * Return whether a server is in a life that no link names yet, after *event* of its own; *before*: whether
 * it was. Such a server has no vote, though its name stands among the members.
 */
export function runIsUnnamed(before, event) {
  switch (event.kind) {
    case "started":
      return before || event.memory === false;
    case "forgot":
      return true;
    case "rejoined":
      return false;
    case "accepted":
    case "resolved":
      return before && event.instance !== 0; // Link 0 names those who chose it.
    default:
      return before;
  }
}

/** Describe the members, unless they are obvious. */
export function runMembersWords({ from, voters, expected }) {
  const wait = expected.length ? `; ${expected.join(", ")} expected` : "";
  return `members from link ${from} on: ${voters.join(", ")}${wait}`;
}
