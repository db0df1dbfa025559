// BullMQ: lists, sorted sets, hashes, streams and scripts, with workers in this very process.
// Started with the host and the port of a node, and with shards `plain` or `cluster`, the kind of its connections.
// Says `round` after each round and works until its standard input ends;
// then every job that was taken must have been done, and none twice.
import assert from 'node:assert/strict';
import { createRequire } from 'node:module';
import { setTimeout as sleep } from 'node:timers/promises';

const [host, port, kind] = process.argv.slice(2);
// Where the packages are, which is not beside this file.
const load = createRequire(`${process.env.PACKAGES}/`);
const { Queue, QueueEvents, Worker } = load('bullmq');
const CALLERS = 4;
const WAIT_MS = 60_000;

const address = { host, port: Number(port) };
const connection = kind === 'cluster' ? new (load('ioredis').Cluster)([address], { slotsRefreshTimeout: WAIT_MS }) : address;
const options = { connection, prefix: kind === undefined ? 'bull' : `{${kind}}` };
const queue = new Queue('jobs', options);
const events = new QueueEvents('jobs', options);
const done = new Map();
const worker = new Worker('jobs', async (job) => { done.set(job.data, (done.get(job.data) ?? 0) + 1); }, { ...options, concurrency: 2 });
// What a worker meets it tries again by itself.
for (const part of [queue, events, worker]) part.on('error', (error) => console.log(`met ${error.message}`));
const completed = new Set();
events.on('completed', ({ jobId }) => completed.add(jobId));
await events.waitUntilReady();

const taken = new Map();
let [number, unknown, isOver] = [0, 0, false];

async function put() {
  const job = number++;
  try {
    taken.set((await queue.add('note', job, { attempts: 20, delay: job % 3 ? 0 : 5, priority: job % 2 })).id, job);
  } catch (error) {
    if (!String(error.message).includes('UNKNOWN')) throw error;
    unknown += 1;
  }
}

async function until(isTrue, what) {
  for (const end = Date.now() + WAIT_MS; !isTrue(); await sleep(50)) assert.ok(Date.now() < end, `BullMQ: ${what()}`);
}

process.stdin.on('end', () => { isOver = true; }).resume();
while (!isOver) {
  await Promise.all(Array.from({ length: CALLERS }, put));
  console.log('round');
}
const missing = () => [...taken.values()].filter((job) => !done.has(job));
await until(() => missing().length === 0, () => `${missing().length} of ${taken.size} jobs are lost`);
await until(() => [...taken.keys()].every((id) => completed.has(id)), () => 'not every job is said to be completed');
const again = [...done.values()].filter((count) => count > 1).length;
assert.equal(again, 0, `${again} jobs were done more than once`);
console.log(`BullMQ: ${taken.size} jobs taken and done, ${again} more than once, ${unknown} unknown`);
// ioredis itself rejects a command that BullMQ still sends on a connection that is being closed.
for (const part of [queue, events, worker]) part.removeAllListeners('error').on('error', () => {});
await Promise.all([worker.close(), events.close(), queue.close()]);
if (kind === 'cluster') connection.disconnect();
