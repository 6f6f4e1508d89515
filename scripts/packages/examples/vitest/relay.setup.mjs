import process from "node:process";
import { temporaryRelay } from "zeolite-relay";

export default async function setup() {
  const relay = await temporaryRelay();
  process.env.RELAY_URL = relay.url;
  return relay.stop;
}
