// Lets Python import the lab, in Node, and keeps its memory: node snapshot.mjs PYODIDE SOURCES

import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { pathToFileURL } from "node:url";
import { gzipSync } from "node:zlib";

const [folder, sources] = process.argv.slice(2);
const own = (name) => import(pathToFileURL(join(folder, name)));
const { loadPyodide } = await own("pyodide.js");
const { default: createPyodideModule } = await own("pyodide.asm.js");

const python = await loadPyodide({ indexURL: folder, createPyodideModule, _makeSnapshot: true });
python.mountNodeFS("/lab", sources);
python.runPython(`
import gc, sys
gc.disable()
sys.dont_write_bytecode = True
sys.path.append("/lab")
from multipaxos.instruments.lab.in_browser import entry
entry.warm_caches()
gc.collect()
gc.freeze()
gc.enable()
`);
writeFileSync(join(folder, "memory.bin"), gzipSync(python.makeMemorySnapshot(), { level: 4 }));
