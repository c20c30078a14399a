// What applications do with BullMQ, on the server at PROGRAM_PORT. Prints what came of it, as JSON.

const { FlowProducer, Queue, QueueEvents, Worker } = require('bullmq');

const connection = { host: '127.0.0.1', port: Number(process.env.PROGRAM_PORT) };
const JOBS = 20;
const WAIT_MS = 240000; // for how long a slow machine may take; then a job counts as lost, too

const numbers = (count) => [...Array(count).keys()];

function open(Kind, ...words) {
  return new Kind(...words, { connection, ...(Kind === Worker ? { concurrency: 5, lockDuration: WAIT_MS } : {}) });
}

async function queueOf(name) {
  const events = open(QueueEvents, name);
  await events.waitUntilReady();
  return { queue: open(Queue, name), result: (job) => job.waitUntilFinished(events, WAIT_MS) };
}

// Half of the jobs are there before the workers are.
async function many() {
  const { queue, result } = await queueOf('many');
  const runs = {};
  const work = async (job) => {
    runs[job.id] = (runs[job.id] || 0) + 1;
    return 2 * job.data;
  };
  const bulk = (first) => numbers(JOBS).map((n) => ({ name: 'double', data: first + n }));
  const jobs = await queue.addBulk(bulk(0));
  open(Worker, 'many', work);
  open(Worker, 'many', work);
  jobs.push(...(await queue.addBulk(bulk(JOBS))));
  const results = await Promise.all(jobs.map(result));
  return { results, once: Object.values(runs).every((count) => count === 1) };
}

async function retries() {
  const { queue, result } = await queueOf('retries');
  open(Worker, 'retries', async (job) => {
    if (job.attemptsMade < job.data) throw new Error(`try ${job.attemptsMade + 1}`);
    return job.attemptsMade + 1;
  });
  const options = { attempts: 3, backoff: { type: 'fixed', delay: 10 } };
  const good = await queue.add('good', 2, options);
  const bad = await queue.add('bad', 100, options);
  return [await result(good), await result(bad).catch((error) => error.message)];
}

async function priorities() {
  const { queue, result } = await queueOf('priorities');
  const order = [];
  const jobs = [];
  for (const priority of [5, 1, 4, 2, 3]) jobs.push(await queue.add('one', priority, { priority }));
  new Worker('priorities', async (job) => order.push(job.data), { connection, lockDuration: WAIT_MS });
  await Promise.all(jobs.map(result));
  return order;
}

async function delayed() {
  const { queue, result } = await queueOf('delayed');
  open(Worker, 'delayed', async (job) => Date.now() - job.timestamp >= job.opts.delay);
  const jobs = await Promise.all(numbers(5).map((n) => queue.add('late', n, { delay: 40 * n })));
  return Promise.all(jobs.map(result));
}

// A job that waits for others, in queues of their own.
async function flow() {
  const { result } = await queueOf('parents');
  for (const n of numbers(3)) open(Worker, `children${n}`, async (job) => job.data);
  open(Worker, 'parents', async (job) =>
    Object.values(await job.getChildrenValues()).reduce((sum, value) => sum + value, 0));
  const children = numbers(10).map((n) => ({ name: 'n', data: n, queueName: `children${n % 3}` }));
  const tree = await open(FlowProducer).add({ name: 'sum', queueName: 'parents', children });
  return result(tree.job);
}

async function scheduled() {
  const { queue } = await queueOf('scheduled');
  let ticks = 0;
  const enough = new Promise((resolve) => {
    open(Worker, 'scheduled', async () => { if (++ticks === 3) resolve(ticks); });
  });
  await queue.upsertJobScheduler('ticks', { every: 50 }, { name: 'tick' });
  await enough;
  return queue.removeJobScheduler('ticks');
}

// Also that nothing is left of a queue that was obliterated.
async function administration() {
  const { queue } = await queueOf('administration');
  await queue.pause();
  await queue.addBulk(numbers(10).map((n) => ({ name: 'never', data: n })));
  const paused = (await queue.isPaused()) && (await queue.getWaitingCount());
  await queue.drain();
  const drained = await queue.count();
  await queue.add('never', 0, { delay: 1e6 });
  await queue.obliterate({ force: true });
  const left = await (await queue.getBackend().client).keys('bull:administration:*');
  return { paused, drained, left };
}

async function main() {
  const parts = { many, retries, priorities, delayed, flow, scheduled, administration };
  const found = await Promise.all(Object.values(parts).map((part) => part()));
  const names = Object.keys(parts);
  console.log(JSON.stringify(Object.fromEntries(names.map((name, at) => [name, found[at]]))));
  process.exit(0); // `close` would wait for the ends of what blocks
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});
