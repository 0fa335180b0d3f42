// A program with npm's `consul`, which escapes each slash of a key.
const assert = require("node:assert/strict");
const { once } = require("node:events");
const Consul = require("consul");

async function main(root) {
  const { hostname: host, port } = new URL(process.env.CONSUL_HTTP_ADDR);
  const defaults = { token: process.env.CONSUL_HTTP_TOKEN };
  const consul = new Consul({ host, port, secure: true, defaults });
  const { kv } = consul;
  const key = `${root}/db/port`;

  assert.equal(await kv.get(key), undefined);
  assert.equal(await kv.set(key, "5432", { cas: 0 }), true);
  assert.ok(!(await kv.set(key, "1", { cas: 0 })));

  const watch = consul.watch({ method: kv.get, options: { key, wait: "5m" } });
  const [first] = await once(watch, "change");
  assert.equal(first.Value, "5432");
  const changed = once(watch, "change");
  assert.equal(await kv.set(key, "6432", { cas: first.ModifyIndex }), true);
  assert.equal((await changed)[0].Value, "6432");
  watch.end();

  assert.equal(await kv.set(`${root}/motto`, "grüß dich"), true);
  assert.deepEqual(await kv.keys(`${root}/`), [key, `${root}/motto`]);
  await kv.del({ key: `${root}/db`, recurse: true });
  await assert.rejects(kv.get({ key, token: "wrong" }), { statusCode: 403 });
  consul.destroy();
  console.log("done");
}

main(process.argv[2]);
