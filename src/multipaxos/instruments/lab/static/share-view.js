// Share a run: as a link, a file, a test, a scenario, a picture.

import { controlButton } from "./controls.js";
import { domNode } from "./dom.js";
import { pictureOfRun } from "./picture-run.js";
import { picturePng, pictureSvg } from "./picture-svg.js";
import { SHARE_LINK_MAX, shareLink } from "./share-link.js";

const SHARE_KEPT_MS = 60000; // how long a file that is saved stays in memory
const SHARE_FORMATS = [["svg", "SVG"], ["png", "PNG"]];
const SHARE_NO_SERVER = "A page from a file has no server to make it. Open the link in the lab.";

/**
 * Return the rows of the panel by group. Each `says` what it gives, and has `buttons` as [name, words, share]. It may
 * need a run that `hasScript`, or have a sentence for a page that is `offline`.
 */
function shareGroups(api, tell) {
  const text = (request, [name, words], fileName) => {
    const ask = async ({ script }) => (await api.ask(request, { script })).text;
    return [
      [name, words, async ({ run }) => shareCopy(await ask(run.payload), `The ${name} is copied.`, tell)],
      [`${name}-file`, "Save", async ({ run }) => shareSave(new Blob([await ask(run.payload)]), fileName(shareFileName(run, "_")), tell)],
    ];
  };
  const picture = (name, draw) => SHARE_FORMATS.map(([ending, words]) => [`${name}-${ending}`, words, async (state) => {
    const blob = ending === "png" ? await picturePng(draw(state)) : new Blob([draw(state)], { type: "image/svg+xml" });
    shareSave(blob, `${shareFileName(state.run, "-")}${name === "run" ? "" : `-${name}`}.${ending}`, tell);
  }]);
  const link = (state) => shareCopy(shareLinkTo(state), "The link is copied. It works on a machine where the lab runs.", tell);
  const file = async ({ run }) => shareSave(sharePage(await api.ask("export"), run.payload), `${shareFileName(run, "-")}.html`, tell);
  return {
    "The run": [
      {
        says: "Holds the script and this instant: whoever has the lab running sees the same, event by event.",
        buttons: [["link", "Copy the link", link]],
        hasScript: true,
      },
      {
        says: "The whole viewer with this run in it. It opens from a disk, without a server or a network.",
        buttons: [["file", "Save as one HTML file", file]],
        offline: "This page is that file already.",
      },
      {
        says: "The script, and the trace that it must give. `multipaxos lab --script FILE` plays it.",
        buttons: text("as_scenario", ["scenario", "Copy as scenario"], (name) => `${name}.txt`),
        hasScript: true,
        offline: SHARE_NO_SERVER,
      },
      {
        says: "A pytest that asserts what was chosen, refused and broken here. It passes as it stands.",
        buttons: text("test", ["test", "Copy as test"], (name) => `test_${name}.py`),
        hasScript: true,
        offline: SHARE_NO_SERVER,
      },
    ],
    "The picture": [
      { says: "The space-time diagram, what is in view, at this instant.", buttons: picture("view", shareInView("#spacetime .st-svg")) },
      { says: "The space-time diagram, the whole run.", buttons: picture("run", ({ run, filter }) => pictureOfRun(run, filter)) },
      { says: "The ring, at this instant.", buttons: picture("ring", shareInView("#ring svg")) },
    ],
  };
}

/** Make the panel in *element*. */
export function createShareView(element, store, actions) {
  const rows = domNode("div", {});
  const done = domNode("p", { class: "share-done", role: "status" });
  const text = domNode("textarea", { readonly: true, rows: "12", "aria-label": "What was copied", "data-share-text": "" });
  element.append(rows, done, text);
  const tell = (words, shown = "") => {
    done.textContent = words;
    text.hidden = !shown;
    text.value = shown;
    if (words) done.scrollIntoView({ block: "nearest" });
  };
  const choose = async (share) => {
    tell("");
    try {
      await share(store.state);
    } catch (error) {
      tell(error.message);
    }
  };
  const groups = Object.entries(shareGroups(actions.api, tell));
  const draw = ({ run }) => {
    const row = (one) => shareRow(one, shareWhyNot(one, run, actions.api), choose);
    rows.replaceChildren(...groups.flatMap(([title, some]) => [domNode("h3", { text: title }), ...some.map(row)]));
    tell("");
  };
  store.watch(draw, "run");
}

function shareRow({ says, buttons }, whyNot, choose) {
  const button = ([name, words, share]) =>
    controlButton(words, () => choose(share), { disabled: Boolean(whyNot), "aria-label": `${words}. ${says}`, "data-share": name });
  return domNode(
    "div",
    { class: "share-row" },
    domNode("div", { class: "bar" }, ...buttons.map(button)),
    domNode("span", { class: "dim", text: whyNot || says }),
  );
}

function shareWhyNot({ hasScript, offline }, run, api) {
  if (!run) return "There is no run yet.";
  if (hasScript && run.payload.source !== "script") return "This run comes from a trace: no script gives it.";
  return api.offline && offline;
}

function shareLinkTo({ run, at }) {
  const link = shareLink(run.payload.script, at);
  if (link.length <= SHARE_LINK_MAX) return link;
  throw new Error("The script is too long for a link. Copy it as a scenario, or save a file.");
}

/** Return the page with *run* in it as a file, between the two parts that the server knows. */
function sharePage({ before, after }, run) {
  // No "<" is left in it that could end the element which holds it.
  const json = JSON.stringify(run).replaceAll("<", "\\u003c");
  return new Blob([before, json, after], { type: "text/html" });
}

/** Return a function that draws the picture which *selector* finds on the page. */
function shareInView(selector) {
  return ({ run }) => {
    const svg = document.querySelector(selector);
    if (!svg?.getBoundingClientRect().width) throw new Error("There is no such picture on the page now.");
    return pictureSvg(svg, run.payload.title);
  };
}

/** Copy *text*; where the browser does not allow that, show it, so that a person can. */
async function shareCopy(text, words, tell) {
  try {
    await navigator.clipboard.writeText(text);
    tell(words, text);
  } catch {
    tell("The browser does not let the page copy: here it is, to be copied by hand.", text);
  }
}

function shareSave(blob, name, tell) {
  const address = URL.createObjectURL(blob);
  domNode("a", { href: address, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(address), SHARE_KEPT_MS);
  tell(`Saved as ${name}.`);
}

function shareFileName({ payload: { title } }, separator) {
  const words = title.toLowerCase().match(/[a-z0-9]+/g) ?? [];
  return words.join(separator).slice(0, 60) || "run";
}
