// The servers' last few links, a row for each server, so that it shows who is behind and who disagrees.

import { valueColour } from "./colour.js";
import { domCut, domNode, domOncePerFrame } from "./dom.js";
import { RUN_LOG_LINKS } from "./run-fold.js";
import { runBareWords } from "./run-words.js";

/** Return how much *server* knows of *link*, and the link's value if the trace tells it. */
function logsEntry({ link: working, disk, log, early }, link) {
  if (link < (working ?? disk.link)) return ["decided", log.findLast((one) => one.link === link && !one.isState)?.value];
  const vote = [disk, ...early].find((one) => one.link === link && one.value);
  return vote ? ["accepted", vote.value] : ["open"];
}

function logsCell(run, server, link) {
  const [known, value] = logsEntry(server, link);
  const words = value ? domCut(runBareWords(value), 200) : known === "decided" ? "✓" : "";
  const cell = domNode("td", { class: `is-${known}`, text: words, title: `link ${link}, ${known} ${words}` });
  cell.style.setProperty("--value", valueColour(run, value));
  return cell;
}

/** Choose the links to show: the newest that any of the *servers* has reached, without old renewals of a lease. */
function logsLinks(servers) {
  const decided = Math.max(2, ...servers.flatMap(({ link, disk }) => [link, disk.link])) - 1;
  const entries = servers.flatMap(({ log }) => log).filter(({ link, isRenewal }) => link < decided && !isRenewal);
  const older = [...new Set(entries.map(({ link }) => link))].sort((one, other) => one - other);
  const newest = Math.max(decided + 1, ...servers.flatMap(({ early }) => early.map(({ link }) => link)));
  const links = [...older, ...Array.from({ length: RUN_LOG_LINKS }, (_, place) => decided + place)];
  const reached = links.filter((link) => link <= newest);
  return reached.length < RUN_LOG_LINKS ? links.slice(0, RUN_LOG_LINKS) : reached.slice(-RUN_LOG_LINKS);
}

/** Fill the *table* with the logs, at each instant. */
export function createLogsView(table, store) {
  const draw = () => {
    const { run, at } = store.state;
    if (run === null) return;
    // A trace tells what a server has decided just after the save that holds it.
    const soon = run.state(Math.min(run.events.length, at + RUN_LOG_LINKS)).servers;
    const servers = Object.entries(run.state(at).servers).map(([uid, one]) => [uid, { ...one, log: [...soon[uid].log, ...one.log] }]);
    const links = logsLinks(servers.map(([, server]) => server));
    table.replaceChildren(
      domNode("tr", {}, ...["link", ...links].map((text) => domNode("th", { scope: "col", text }))),
      ...servers.map(([uid, server]) =>
        domNode("tr", {}, domNode("th", { scope: "row", text: uid, title: uid }), ...links.map((link) => logsCell(run, server, link)))),
    );
  };
  store.watch(domOncePerFrame(draw), "run", "at");
}
