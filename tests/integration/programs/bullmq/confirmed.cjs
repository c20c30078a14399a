// BullMQ adds and processes jobs, and prints a line for each. Behind sentinels, whose ports are the
// arguments, WAIT confirms a job; on the single server at PROGRAM_PORT, WAITAOF does. When its input
// ends, it waits until every confirmed job, and every job that the input names, is recorded as done.

const { setTimeout: sleep } = require("node:timers/promises");
const { Queue, Worker } = require("bullmq");

const address = (port) => ({ host: "127.0.0.1", port: Number(port) });
const sentinels = process.argv.slice(2).map(address);
const connection = sentinels.length ? { name: "main", sentinels } : address(process.env.PROGRAM_PORT);
const prefix = process.env.PROGRAM_PREFIX ?? "bull";
const queue = new Queue("jobs", { connection, prefix });
// A job whose reply was lost in a failover runs again when its lock has expired.
const recovery = { lockDuration: 4000, stalledInterval: 2000, maxStalledCount: 1000 };
const processed = new Set();
const handle = (job) => sleep(20).then(() => void processed.add(job.id));
const worker = new Worker("jobs", handle, { connection, prefix, concurrency: 4, ...recovery });
worker.on("completed", (job) => console.log("completed", job.id));
for (const part of [queue, worker]) part.on("error", (error) => console.log("error", error.message));

let isProducing = true;
let input = "";
process.stdin.on("data", (data) => (input += data)).on("end", () => (isProducing = false));

// A confirmation speaks only for the connection that carried the write.
async function addAndConfirm(jobId, delay) {
  const client = await queue.getBackend().client;
  const stream = client.stream;
  await queue.add("job", {}, { jobId, delay });
  const replicas = Number(process.env.PROGRAM_REPLICAS); // set if PROGRAM_PORT is a primary-port
  if (replicas) {
    console.log("added", jobId);
    return (await client.wait(replicas, 200)) === replicas && client.stream === stream;
  }
  const [copies] = sentinels.length ? [await client.wait(1, 200)] : await client.call("WAITAOF", 1, 0, 1000);
  return copies === 1 && client.stream === stream;
}

// BullMQ files a job that it has processed as failed if the server refuses to record its completion.
async function wasCompletionRefused(jobId) {
  const { failedReason } = await queue.getJob(jobId);
  console.log("failed", jobId, failedReason);
  return processed.has(jobId) && /\b(STUCK|DAMAGED|READONLY|MISCONF|LOADING)\b/.test(failedReason);
}

(async () => {
  const confirmed = [];
  for (let number = 0; isProducing; number++) {
    const jobId = `job-${process.pid}-${number}`;
    try {
      // The delayed half is still in the queue when a fault strikes.
      if (await addAndConfirm(jobId, (number % 2) * 3000)) {
        confirmed.push(jobId);
        console.log("confirmed", jobId);
      }
    } catch (error) {
      console.log("refused", jobId, error.message);
    }
    await sleep(50);
  }
  for (const jobId of confirmed.concat(input.match(/\S+/g) ?? [])) {
    let state;
    while ((state = await queue.getJobState(jobId)) !== "completed") {
      if (state === "failed" && (await wasCompletionRefused(jobId))) break;
      if (state === "unknown" || state === "failed") throw new Error(`${jobId} is ${state}`);
      await sleep(100);
    }
  }
  process.exit(0);
})();
