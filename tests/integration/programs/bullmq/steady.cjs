// BullMQ with its own job IDs. It adds and processes jobs until its input ends, and prints a line
// for each. A job stays in flight while the file named by the argument exists.

const { existsSync } = require("node:fs");
const { setTimeout: sleep } = require("node:timers/promises");
const { Queue, Worker } = require("bullmq");

const { PROGRAM_PORT, PROGRAM_PASSWORD, PROGRAM_PAUSE_MS = 50 } = process.env;
const connection = { host: "127.0.0.1", port: Number(PROGRAM_PORT), password: PROGRAM_PASSWORD };
const queue = new Queue("jobs", { connection });

async function handle(job) {
  while (existsSync(process.argv[2])) await sleep(20);
  console.log("ran", job.data.name);
}

// The defaults of 30 seconds would only make the test longer.
const recovery = { lockDuration: 8000, stalledInterval: 2000 };
const worker = new Worker("jobs", handle, { connection, concurrency: 4, ...recovery });
for (const part of [queue, worker]) part.on("error", (error) => console.log("error", error.message));

process.stdin.on("end", () => process.exit(0)).resume();

(async () => {
  for (let name = 0; ; name++) {
    const options = [{}, { delay: 1000 }, { priority: 5 }][name % 3];
    await queue.add("job", { name }, options).then(
      () => console.log("added", name),
      (error) => console.log("refused", name, error.message),
    );
    await sleep(Number(PROGRAM_PAUSE_MS));
  }
})();
