// The pages of the product, and the links between them.

import { domNode } from "./dom.js";
import { storageKeep, storageRead } from "./storage.js";

const PAGES_STORY_KEY = "multipaxos-story-place";

/** Let the other pages of this tab link to the story's picture *name*. */
export function pagesKeepStoryPlace(name) {
  storageKeep(PAGES_STORY_KEY, name, { inTab: true });
}

/** Return the address of each page. An exported page says where its site begins; only a site has the manual. */
export function pagesAddresses() {
  const root = document.querySelector("meta[name=site]")?.content;
  const [story, lab] = root === undefined ? ["/story", "/lab"] : [`${root}index.html`, `${root}lab.html`];
  const manual = document.querySelector("link[rel=help]")?.href;
  return { Story: story, Lab: lab, Exercises: `${lab}#panel=practice`, Manual: manual };
}

/** Return a link to each page; *here* names the current one. */
export function pagesLinks(here) {
  const addresses = pagesAddresses();
  const place = storageRead(PAGES_STORY_KEY, { inTab: true });
  if (place && here !== "Story") addresses.Story += `#${place}`;
  return Object.entries(addresses)
    .filter(([, href]) => href !== undefined)
    .map(([name, href]) => domNode("a", { href, text: name, "data-page": name, "aria-current": name === here ? "page" : null }));
}
