// With a count, enqueue that many jobs. Without one, run a worker.
const { Queue, Worker } = require("bullmq");

const connection = { host: "127.0.0.1", port: Number(new URL(process.env.REDIS_URL).port) };
const prefix = process.env.BULLMQ_PREFIX ?? "bull";

async function enqueue(count) {
  const queue = new Queue("jobs", { connection, prefix });
  for (let number = 0; number < count; number++) await queue.add("job", { number });
  await queue.close();
}

if (process.argv[2]) enqueue(Number(process.argv[2]));
else new Worker("jobs", async () => console.log("done"), { connection, prefix, concurrency: 10 });
