// Runs the site's own search worker outside a browser. Usage: node search.js WORKER INDEX QUESTION...
// For each question, it prints the best section of each page that was found, as JSON.
const fs = require("node:fs");
const vm = require("node:vm");

const [worker, index, ...questions] = process.argv.slice(2);
// The types of the worker's messages (SearchMessageType in Material for MkDocs)
const SETUP = 0;
const QUERY = 2;

// The worker expects the globals of a Web Worker. These stand-ins capture its listener and its responses.
let listener, response;
globalThis.self = globalThis;
globalThis.addEventListener = (_, handler) => (listener = handler);
globalThis.postMessage = (message) => (response = message);
vm.runInThisContext(fs.readFileSync(worker, "utf8"));

async function send(type, data) {
  await listener({ data: { type, data } });
  return response.data;
}

async function main() {
  await send(SETUP, { ...JSON.parse(fs.readFileSync(index, "utf8")), options: {} });
  const results = [];
  for (const question of questions) {
    const { items } = await send(QUERY, question);
    results.push(items.map(([best]) => best.location));
  }
  console.log(JSON.stringify(results));
}

main();
