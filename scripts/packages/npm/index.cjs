// Finds the program zeolite-relay of this package, and runs it for tests.
// CommonJS can be both required and imported.

const { spawn } = require("node:child_process");
const { once } = require("node:events");
const { createInterface } = require("node:readline");

const program = require.resolve("./bin/zeolite-relay");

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
