// BullMQ: starts a worker on each node, and checks that getWorkers finds all of them through every node.
// The arguments are the ports of the nodes.
import assert from 'node:assert/strict';
import { createRequire } from 'node:module';

const { Queue, Worker } = createRequire(`${process.env.PACKAGES}/`)('bullmq');
const connections = process.argv.slice(2).map((port) => ({ host: '127.0.0.1', port: Number(port) }));
const workers = connections.map((connection, at) => new Worker('jobs', async () => {}, { connection, name: `w${at}` }));
const queues = connections.map((connection) => new Queue('jobs', { connection }));
const expected = workers.map((worker) => worker.opts.name);

for (const queue of queues) {
  // A worker names its connection some time after it has started. The test ends this program if it never does.
  let found = [];
  while (found.length < expected.length) found = await queue.getWorkers();
  assert.deepEqual(found.map(({ rawname }) => rawname.split(':').at(-1)).sort(), expected);
  console.log(`found ${found.length} workers`);
}
await Promise.all([...workers, ...queues].map((part) => part.close()));
