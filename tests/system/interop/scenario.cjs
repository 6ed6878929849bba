const crypto = require("node:crypto");

// Create, claim and complete a job. The SDKs throw if a result does not match the tool's output schema.
async function processJob(client, assert) {
  const { tools } = await client.listTools();
  assert.strictEqual(tools.length, 9);
  const call = (name, args, meta) =>
    client.callTool({ name, arguments: args, ...(meta ? { _meta: meta } : {}) });

  const payload = '"null"';
  const id = { "shampoo/request_id": crypto.randomUUID() };
  const created = await call("job_create", { kind: "k", payload }, id);
  const retried = await call("job_create", { kind: "k", payload }, id);
  assert.deepStrictEqual(retried.structuredContent, created.structuredContent);
  assert.strictEqual(retried._meta["shampoo/replayed"], true);

  const claim = await call("job_claim", { kind: "k" });
  assert.strictEqual(claim.structuredContent.payload, payload);
  assert.deepStrictEqual(JSON.parse(claim.content[0].text), claim.structuredContent);
  const fence = claim._meta["shampoo/fence"];
  const completion = { job_id: claim.structuredContent.job_id, outcome: "completed" };

  const stale = await call("job_complete", completion, { "shampoo/fence": fence - 1 });
  assert.strictEqual(stale.isError, true);
  assert.strictEqual(JSON.parse(stale.content[0].text).error.code, "lease_expired");
  const invalid = await call("job_claim", { lease_seconds: "60" });
  assert.strictEqual(JSON.parse(invalid.content[0].text).error.code, "invalid_argument");

  const done = await call("job_complete", completion, { "shampoo/fence": fence });
  assert.strictEqual(done.structuredContent.state, "completed");
  const empty = await call("job_claim", {});
  assert.deepStrictEqual(empty.structuredContent, { claimed: false });
  await assert.rejects(call("job_steal", {}), (error) => error.code === -32602);
}

module.exports = { processJob };
