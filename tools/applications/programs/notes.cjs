// Notes jobs in files, as notes.py does.
const fs = require("node:fs");
const { setTimeout: sleep } = require("node:timers/promises");

function note(name, number) {
  fs.appendFileSync(name, `${number} ${process.env.INSTANCE} ${Date.now() / 1000}\n`);
}

exports.hasDetours = fs.existsSync("detours");

exports.run = (number) => {
  if (exports.hasDetours && number % 10 === 0 && !fs.existsSync(`failed-${number}`)) {
    fs.writeFileSync(`failed-${number}`, "");
    throw new Error("the first try fails");
  }
  note("runs.txt", number);
  return number;
};

exports.numbers = async function* () {
  const pause = 1000 * process.env.PAUSE_SECONDS;
  const first = Number(process.env.FIRST);
  for (let number = first; number - first < process.env.JOBS && !fs.existsSync("enough"); number++) {
    yield number;
    note("sent.txt", number);
    if (pause) await sleep(pause);
  }
};
