// The settings of a script as switches: read from its lines, and written back above the rest.

const RUN_SERVERS = "ABCDEFGHI";
const RUN_MISFIT = /^ {2}# does not fit: /; // a command that script_fitting.py has left out

/** Take *script* apart: its comment at the top, its settings as [name, words], and the rest. */
export function runScriptParts(script, settingNames) {
  const lines = script.split("\n");
  let place = 0;
  while (place < lines.length && lines[place].startsWith("#")) place += 1;
  const top = lines.slice(0, place);
  const settings = [];
  for (; place < lines.length; place += 1) {
    const words = lines[place].trim();
    if (words === "" || words.startsWith("#")) {
      if (!runMoreSettings(lines, place, settingNames)) break;
      continue;
    }
    const [name] = words.split(" ", 1);
    if (!settingNames.has(name)) break;
    settings.push([name, words.slice(name.length).trim()]);
  }
  return { top, settings, rest: lines.slice(place) };
}

function runMoreSettings(lines, place, settingNames) {
  const next = lines.slice(place).find((line) => line.trim() !== "" && !line.startsWith("#"));
  return next !== undefined && settingNames.has(next.trim().split(" ", 1)[0]);
}

/** Return what the settings come to. */
export function runScriptChoices(settings) {
  const of = (name) => settings.filter(([each]) => each === name).map(([, words]) => words);
  return {
    servers: of("servers").at(-1)?.split(/\s+/).length ?? 3,
    seed: Number(of("seed").at(-1) ?? 0),
    master: of("master").length > 0,
    with: new Set(of("with").flatMap((words) => words.split(/\s+/))),
    without: new Set(of("without").flatMap((words) => words.split(/\s+/))),
    bug: of("bug").at(-1) ?? "",
    network: of("faults").at(-1)?.split(" ")[0] ?? (of("automatic").length ? "automatic" : "held"),
  };
}

/**
 * Write *parts* again with these *choices* in place of the settings that they stand for. What the script
 * expects, and what it tells, is left out: both are about what came of the old settings.
 */
export function runScriptWith({ top, settings, rest }, choices) {
  const replaced = new Set(["servers", "seed", "master", "with", "without", "bug", "automatic", "faults"]);
  const before = runScriptChoices(settings);
  const names = settings.filter(([name]) => name === "servers").at(-1)?.[1];
  const servers = choices.servers === before.servers && names ? names : RUN_SERVERS.slice(0, choices.servers).split("").join(" ");
  const faults = settings.filter(([name]) => name === "faults").at(-1)?.[1].split(" ")[1] ?? "5s";
  const lines = [
    ...(choices.servers === 3 && !names ? [] : [`servers ${servers}`]),
    ...(choices.seed ? [`seed ${choices.seed}`] : []),
    ...(choices.master ? ["master"] : []),
    ...(choices.with.size ? [`with ${[...choices.with].join(" ")}`] : []),
    ...(choices.without.size ? [`without ${[...choices.without].join(" ")}`] : []),
    ...(choices.bug ? [`bug ${choices.bug}`] : []),
    ...(choices.network === "automatic" ? ["automatic"] : choices.network === "held" ? [] : [`faults ${choices.network} ${faults}`]),
    ...settings.filter(([name]) => !replaced.has(name)).map(([name, words]) => `${name} ${words}`.trim()),
  ];
  const kept = rest.map((line) => line.replace(RUN_MISFIT, "")).filter((line) => !/^\s*(expect\s|#)/.test(line));
  const title = top.slice(0, 1).map((line) => line.split(":")[0]);
  const first = kept[0]?.trim() ? [""] : [];
  return [...title, ...(lines.length && top.length ? [""] : []), ...lines, ...first, ...kept].join("\n");
}
