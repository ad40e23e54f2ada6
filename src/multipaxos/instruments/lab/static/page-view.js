// The frame of the page: title, the teacher's line, notices, and the tabs of the panel.

import { captionsAt, captionsOf } from "./captions.js";
import { controlSign } from "./controls.js";
import { domCut, domNode, domPart } from "./dom.js";
import { pagesLinks } from "./pages.js";
import { whyDecider } from "./why-decider.js";

const PAGE_CAPTION_MAX = 220;

/** Return the headline. */
function pageTitle({ run, branches, branch }) {
  if (!run) return "";
  const title = run.payload.title || branches[branch].name;
  const bug = run.events[0]?.about?.bug;
  return bug && !run.payload.scenario && !title.includes(bug) ? `${title}, with the bug ${bug}` : title;
}

/** Let the tabs open their panels, and return them. */
function pageTabs(store, actions) {
  const list = domPart("tabs");
  const tabs = [...list.children];
  for (const tab of tabs) {
    const { panel } = tab.dataset;
    tab.addEventListener("click", () => actions.setPanel(store.state.panel === panel ? null : panel));
  }
  list.addEventListener("keydown", (event) => {
    const open = tabs.filter((tab) => !tab.hidden);
    const here = open.indexOf(document.activeElement);
    const way = { ArrowRight: here + 1, ArrowLeft: here - 1, Home: 0, End: open.length - 1 }[event.key];
    if (way === undefined || here < 0) return;
    const next = open[(way + open.length) % open.length];
    event.preventDefault();
    actions.setPanel(next.dataset.panel);
    next.focus();
  });
  return tabs;
}

/** Show *panel*, or none if it is null. */
function pageShowPanel(tabs, panel) {
  document.body.classList.toggle("is-closed", panel === null);
  for (const tab of tabs) {
    const isShown = tab.dataset.panel === panel;
    tab.setAttribute("aria-selected", String(isShown));
    tab.tabIndex = isShown || panel === null ? 0 : -1;
    domPart(`panel-${tab.dataset.panel}`).hidden = !isShown;
  }
}

/** Return the function that draws the teacher's line; it is as high as the longest one of the run. */
function pageCaption(element) {
  const words = domNode("span", { class: "caption-words", "aria-live": "polite" });
  const longest = domNode("span", { class: "caption-words caption-room", "aria-hidden": "true" });
  element.append(words, longest);
  let known = null;
  return (state) => {
    const { run, at } = state;
    // Beyond the first move the story's words are not true any more: the run itself says what happened.
    const isOwn = at > (run?.payload.first_move ?? Infinity);
    const now = run === null ? "" : isOwn ? (run.payload.said[whyDecider(run.payload, at)] ?? "") : captionsAt(run.payload, at);
    if (words.title !== now) {
      words.textContent = domCut(now, PAGE_CAPTION_MAX);
      words.title = now;
    }
    if (run === known) return;
    known = run;
    const hasCaptions = run?.payload.marks.some((mark) => mark.caption);
    const captions = hasCaptions ? captionsOf(run.payload).map(({ caption }) => caption) : [];
    const most = captions.reduce((most, caption) => (caption.length > most.length ? caption : most), "");
    longest.textContent = domCut(most, PAGE_CAPTION_MAX);
    element.hidden = most === "";
  };
}

/** Draw the frame around the views. */
export function createPageView(store, actions) {
  const title = domPart("title");
  const drawCaption = pageCaption(domPart("caption"));
  const notice = domPart("notice");
  const tabs = pageTabs(store, actions);
  // A run that was saved as one file has no pages around it.
  const isAlone = actions.api.offline && document.querySelector("meta[name=site]") === null;
  domPart("pages").append(...(isAlone ? [] : pagesLinks("Lab")));
  const noticeWords = domNode("span", {});
  notice.append(noticeWords, controlSign("×", "Dismiss", () => actions.notice("")));
  const draw = (state) => {
    const name = pageTitle(state);
    title.textContent = domCut(name, 160);
    title.title = domCut(name, 1000);
    document.title = name ? `${domCut(name, 60)} · multipaxos lab` : "multipaxos lab";
    drawCaption(state);
    notice.hidden = !state.notice;
    noticeWords.textContent = domCut(state.notice, 600);
    document.body.classList.toggle("is-busy", state.busy);
    document.body.classList.toggle("is-comparing", state.compare !== null);
  };
  store.watch(draw);
  store.watch(({ panel }) => pageShowPanel(tabs, panel), "panel");
}
