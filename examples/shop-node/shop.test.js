const assert = require("node:assert");
const test = require("node:test");
const shop = require("./shop.js");

const ask = async (path, body) =>
  (await fetch(process.env.SEATRIAL_CONTROL + path, { method: "POST", body: JSON.stringify(body) })).json();

test("no order is lost", async () => {
  const running = await shop.start(process.env.BOOTSTRAP_SERVERS);
  await ask("/records", { topic: "orders", count: 500, rate: 100, keys: 10 });
  await new Promise((resolve) => setTimeout(resolve, 2000));
  await ask("/faults", { fault: "kill", target: "leader:orders/0", duration_s: 2 });
  const verdict = await ask("/verdict", { input: "orders", output: "shipped", group: "shop" });
  await running.stop();
  assert.equal(verdict.validity, "VALID", JSON.stringify(verdict));
});
