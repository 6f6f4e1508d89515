// Finds the program zeolite-relay in the package of this platform, and runs it for tests.
// CommonJS can be both required and imported.

const { spawn } = require("node:child_process");
const { once } = require("node:events");
const process = require("node:process");
const { createInterface } = require("node:readline");

/** @returns {string} */
function findProgram() {
  const name = `zeolite-relay-${process.platform}-${process.arch}`;
  try {
    return require.resolve(`${name}/bin/zeolite-relay`);
  } catch (cause) {
    throw new Error(`the package ${name} is missing; install it too, and do not omit optional dependencies`, { cause });
  }
}

const program = findProgram();

/** @type {typeof import("./types").temporaryRelay} */
async function temporaryRelay(...args) {
  const relay = spawn(program, ["--temporary", ...args], { stdio: ["ignore", "pipe", "inherit"] });
  const closed = once(relay, "close");
  const firstLine = once(createInterface({ input: relay.stdout }), "line");
  const url = await Promise.race([firstLine.then(([line]) => line), closed.then(() => undefined)]);
  if (url === undefined) {
    const end = relay.signalCode ?? `exit code ${relay.exitCode}`;
    throw new Error(`zeolite-relay did not start (${end}); its standard error says why`);
  }
  const stop = async () => {
    relay.kill();
    await closed;
  };
  return { url, stop };
}

module.exports = { program, temporaryRelay };
