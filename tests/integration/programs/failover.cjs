// ioredis through a failover: each line of input starts a round of writes, reported when done.

const assert = require("node:assert");
const readline = require("node:readline");
const Redis = require("ioredis");

const [mode, port] = process.argv.slice(2);
const seeds = [{ host: "127.0.0.1", port: Number(port) }];
const client = mode === "cluster"
  ? new Redis.Cluster(seeds, { maxRedirections: 1000 })
  : new Redis({ sentinels: seeds, name: "main", maxRetriesPerRequest: null });
client.on("error", () => {});

(async () => {
  let rounds = 0;
  for await (const round of readline.createInterface({ input: process.stdin })) {
    rounds += 1;
    for (let number = 0; number < 100; number++) {
      await client.sadd(`js:${number}`, round);
      assert.equal(await client.scard(`js:${number}`), rounds);
    }
    console.log(round);
  }
  client.disconnect();
})();
