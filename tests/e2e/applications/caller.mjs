// Calls server.mjs with Node.js's own client, and fails if anything differs: node caller.mjs URL
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";

const url = process.argv[2];

async function post(size) {
  const body = randomBytes(size);
  const response = await fetch(`${url}/repos/team%2Fshop`, { method: "POST", body, headers: { api_key: "7" } });
  assert.equal(response.status, 200);
  assert.equal(response.headers.get("seen_request"), "/repos/team%2Fshop 7");
  assert(body.equals(Buffer.from(await response.arrayBuffer())));
}

// Depending on its version, the server closes an idle connection after 5 or 6 s.
async function postAfterPauses() {
  for (const pause of [4995, 5000, 5005, 5995, 6000, 6005]) {
    await sleep(pause);
    await Promise.all([0, 1000, 100_000].map(post));
  }
}

async function waitForLateResponse() {
  assert.equal(await (await fetch(`${url}/late`)).text(), "late");
}

async function followEvents() {
  const chunks = [];
  for await (const chunk of (await fetch(`${url}/events`)).body) {
    chunks.push(Buffer.from(chunk).toString());
  }
  assert(chunks.length > 1, "the events were buffered");
  assert.equal(chunks.join("").replace(/\D/g, ""), "01234567");
}

await Promise.all([post(10_000_000), postAfterPauses(), waitForLateResponse(), followEvents()]);
