// What a program written in Node.js does with its Consul client: arguments are the agent's address and a token.
const assert = require("node:assert/strict");
const { once } = require("node:events");
const Consul = require("consul");

const [host, token] = process.argv.slice(2);
// As a header: what is given as default `token` becomes part of queries, instead of their creator's right
const consul = new Consul({ host, headers: { "x-consul-token": token } });

/** Calls until the answer is good enough, since agents bring services into the catalog a moment later. */
async function until(call, isGood) {
  for (const deadline = Date.now() + 60_000; ; ) {
    const answer = await call();
    if (isGood(answer)) return answer;
    if (Date.now() > deadline) throw new Error(`not in time: ${JSON.stringify(answer)}`);
    await new Promise((resolve) => setTimeout(resolve, 50));
  }
}

const steps = {
  async keys() {
    assert.equal(await consul.kv.get("app/none"), undefined);
    assert.equal(await consul.kv.set("app/a b", "grün"), true);
    assert.equal(await consul.kv.set({ key: "app/c", value: "1", flags: 7 }), true);
    const entry = await consul.kv.get("app/a b");
    assert.equal(entry.Value, "grün");
    assert(!(await consul.kv.set({ key: "app/a b", value: "x", cas: 0 })));
    assert.deepEqual(await consul.kv.keys("app/"), ["app/a b", "app/c"]);
    assert.equal((await consul.kv.get({ key: "app/", recurse: true })).length, 2);
    await consul.kv.del({ key: "app/", recurse: true });
    await assert.rejects(consul.kv.set("other", "1"), { statusCode: 403 });
  },
  async watch() {
    const watch = consul.watch({ method: consul.kv.get, options: { key: "app/watched" } });
    watch.on("error", (error) => assert.fail(error));
    await once(watch, "change");
    const changed = once(watch, "change"); // the change may arrive before the answer to the write
    await consul.kv.set("app/watched", "new");
    const [entry] = await changed;
    assert.equal(entry.Value, "new");
    watch.end();
  },
  async services() {
    const check = { ttl: "10m", notes: "a check" };
    await consul.agent.service.register({ name: "web", id: "web1", port: 80, tags: ["x"], check });
    assert.equal((await consul.agent.service.list()).web1.Port, 80);
    await consul.agent.check.pass({ id: "service:web1", note: "fine" });
    const [found] = await until(() => consul.health.service({ service: "web", passing: true }), (x) => x.length);
    assert.deepEqual(found.Service.Tags, ["x"]);
    assert.equal((await consul.catalog.service.nodes("web"))[0].ServicePort, 80);
    await consul.agent.service.maintenance({ id: "web1", enable: true, reason: "a reason" });
    await until(() => consul.health.service({ service: "web", passing: true }), (x) => !x.length);
    await consul.agent.service.deregister("web1");
    await until(() => consul.catalog.service.nodes("web"), (x) => !x.length);
  },
  async locks() {
    const { ID: session } = await consul.session.create({ name: "s", ttl: "10s", lockdelay: "1s" });
    assert.equal(await consul.kv.set({ key: "app/lock", value: "me", acquire: session }), true);
    const { ID: other } = await consul.session.create();
    assert(!(await consul.kv.set({ key: "app/lock", value: "you", acquire: other })));
    assert.equal((await consul.session.renew(session))[0].TTL, "10s");
    assert.equal(await consul.kv.set({ key: "app/lock", value: "", release: session }), true);
    for (const id of [session, other]) await consul.session.destroy(id);
    assert.deepEqual(await consul.session.list(), []);
  },
  async transactions() {
    const set = { KV: { Verb: "set", Key: "app/t", Value: Buffer.from("1").toString("base64") } };
    assert.equal((await consul.transaction.create([set])).Results[0].KV.Key, "app/t");
    const check = { KV: { Verb: "check-index", Key: "app/t", Index: 1 } };
    await assert.rejects(consul.transaction.create([set, check]), { statusCode: 409 });
  },
  async queries() {
    const { ID: query } = await consul.query.create({ name: "q", service: { service: "web" } });
    assert.deepEqual((await consul.query.execute("q")).Nodes ?? [], []);
    await consul.query.destroy(query);
  },
  async cluster() {
    assert.equal((await consul.agent.self()).Config.NodeName, "srv");
    assert.deepEqual((await consul.agent.members()).map((member) => member.Name), ["srv"]);
    assert.deepEqual(await consul.status.peers(), [await consul.status.leader()]);
    assert.equal((await consul.event.fire("deploy", "now")).Name, "deploy");
    assert.equal((await until(() => consul.event.list("deploy"), (x) => x.length))[0].Payload, "now");
  },
};

(async () => {
  for (const [name, step] of Object.entries(steps)) {
    await step().catch((error) => {
      throw new Error(`${name}: ${error.message}`, { cause: error.stack });
    });
    console.log(name);
  }
})();
