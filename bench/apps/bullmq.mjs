// BullMQ as a load: one queue with CLIENTS adds in flight, and one worker of that concurrency.
//
//     node bullmq.mjs PACKAGES CLIENTS PORT...      the queue connects to the first port, the worker to the second
//
// RETAINED_JOBS in the environment is how many completed jobs are kept.
// Each line of standard input begins with a number of seconds to add jobs for. The answer is a line with the jobs done
// and the seconds that took. An error, a lost job or a job that ran twice ends the program with 1.
import assert from 'node:assert/strict';
import { createRequire } from 'node:module';
import { createInterface } from 'node:readline';
import { setTimeout as sleep } from 'node:timers/promises';

const [packages, ...numbers] = process.argv.slice(2);
const [clients, ...ports] = numbers.map(Number);
const { Queue, Worker } = createRequire(`${packages}/`)('bullmq');
// Adding is faster than working. Without a bound, the queue would grow for as long as the load lasts.
const BACKLOG_MAX = 4 * clients;
// The share of a run over which the starts of the producers are spread.
const START_SHARE = 0.01;
const DRAIN_MS_MAX = 20_000;
const JOB_OPTIONS = { removeOnComplete: Number(process.env.RETAINED_JOBS ?? 100), attempts: 3 };

function fail(error) {
  console.error(error);
  process.exit(1);
}

const connectionTo = (number) => ({ host: '127.0.0.1', port: ports[number % ports.length] });
const unprocessed = new Set();
const waiting = [];
let [added, completed] = [0, 0];

const queue = new Queue('mail', { connection: connectionTo(0) });
const worker = new Worker('mail', async ({ data }) => {
  assert.ok(unprocessed.delete(data.number), `job ${data.number} ran twice`);
  return data.number;
}, { connection: connectionTo(1), concurrency: clients });
queue.on('error', fail);
worker.on('error', fail);
worker.on('failed', (_job, error) => fail(error));
worker.on('completed', () => {
  completed += 1;
  waiting.shift()?.();
});

const nextCompletion = () => new Promise((resume) => waiting.push(resume));

async function produce(untilMs) {
  await sleep(Math.random() * START_SHARE * Math.max(0, untilMs - performance.now()));
  while (performance.now() < untilMs) {
    if (added - completed >= BACKLOG_MAX) await nextCompletion();
    unprocessed.add(added);
    await queue.add('send', { number: added++, to: 'user@example.com', text: 'x'.repeat(100) }, JOB_OPTIONS);
  }
}

async function work(seconds) {
  const [beganMs, before] = [performance.now(), completed];
  const limit = setTimeout(() => fail(`${added - completed} jobs are not completed`), seconds * 1000 + DRAIN_MS_MAX);
  await Promise.all(Array.from({ length: clients }, () => produce(beganMs + seconds * 1000)));
  while (completed < added) await nextCompletion();
  const tookMs = performance.now() - beganMs;
  const left = await queue.getJobCounts('waiting', 'active', 'delayed', 'failed');
  assert.ok(unprocessed.size === 0 && Object.values(left).every((count) => count === 0), JSON.stringify(left));
  clearTimeout(limit);
  console.log(completed - before, tookMs / 1000);
}

await Promise.all([queue.waitUntilReady(), worker.waitUntilReady()]);
for await (const line of createInterface({ input: process.stdin })) await work(parseFloat(line));
process.exit(0);
