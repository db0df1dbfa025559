// BullMQ at a steady rate, through failovers and restarts: node queue.mjs PACKAGES RETAINED JOBS_PER_SECOND PORT...
//
// It adds jobs until standard input ends, and then waits for the worker. It prints how many jobs were acknowledged, and
// how many of those were never processed. A job may run twice after a failover, as BullMQ allows.
import { createRequire } from 'node:module';
import { setTimeout as sleep } from 'node:timers/promises';

const [packages, ...numbers] = process.argv.slice(2);
const [retained, rate, ...ports] = numbers.map(Number);
const { Queue, Worker } = createRequire(`${packages}/`)('bullmq');
const DRAIN_MS_MAX = 60_000;
const RETRY_MS = 200;

const connectionTo = (number) => ({ host: '127.0.0.1', port: ports[number], retryStrategy: () => RETRY_MS });
const unprocessed = new Set();
const queue = new Queue('soak', { connection: connectionTo(0) });
const worker = new Worker('soak', async ({ data }) => unprocessed.delete(data.number), {
  connection: connectionTo(1), concurrency: 8, lockDuration: 10_000, stalledInterval: 5000, maxStalledCount: 100,
});
// Errors are expected while a node restarts. What counts is that no job is lost.
for (const client of [queue, worker]) client.on('error', (error) => console.error(error.message));

async function add(number) {
  // The id makes it safe to send a job again whose outcome is unknown.
  const options = { jobId: `job${number}`, removeOnComplete: retained };
  unprocessed.add(number);
  while (!(await queue.add('send', { number, text: 'x'.repeat(100) }, options).catch(() => null))) await sleep(RETRY_MS);
}

let [added, isRunning] = [0, true];
process.stdin.on('end', () => { isRunning = false; }).resume();
for (const beganMs = performance.now(); isRunning; ) {
  await add(added++);
  await sleep(Math.max(0, beganMs + (1000 * added) / rate - performance.now()));
}
for (const untilMs = performance.now() + DRAIN_MS_MAX; unprocessed.size && performance.now() < untilMs; ) await sleep(100);
console.log(added, unprocessed.size);
process.exit(0);
