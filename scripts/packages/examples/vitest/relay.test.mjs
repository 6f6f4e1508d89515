import { execFileSync } from "node:child_process";
import { once } from "node:events";
import process from "node:process";
import { finalizeEvent, generateSecretKey } from "nostr-tools/pure";
import { expect, test } from "vitest";
import WebSocket from "ws";
import { program, temporaryRelay } from "zeolite-relay";

test("a note is accepted", async () => {
  const draft = { kind: 1, created_at: 1_700_000_000, tags: [], content: "hello" };
  const note = finalizeEvent(draft, generateSecretKey());
  const socket = new WebSocket(process.env.RELAY_URL);
  await once(socket, "open");
  socket.send(JSON.stringify(["EVENT", note]));
  const [answer] = await once(socket, "message");
  socket.close();
  expect(JSON.parse(answer)).toEqual(["OK", note.id, true, ""]);
});

test("a missing seed is an error", async () => {
  await expect(temporaryRelay("--seed", "missing")).rejects.toThrow("exit code 1");
});

test("the program can be run by its path", () => {
  expect(execFileSync(program, ["--version"], { encoding: "utf8" })).toMatch(/^zeolite-relay /);
});
