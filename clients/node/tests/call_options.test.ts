// The signal and the timeout of `client.with` end every kind of call, at every stage.

import assert from 'node:assert/strict';
import { test, type TestContext } from 'node:test';

import { Client, RedanError } from '../src/index.js';
import { type Node, noLeader, serve, silence } from './stand_in.js';

/** So long that a call which ignores its options outlasts the test. */
const HOUR = 3_600_000;
const LIMIT = { timeout: 20_000 };
const CALLS: Record<string, (client: Client) => Promise<unknown>> = {
  get: (client) => client.get('k'),
  pipeline: (client) => client.pipeline().set('k', 1).execute(),
  lease: (client) => client.lease(10_000),
  lock: (client) => client.lock('name'),
  status: (client) => client.status(),
};

async function connect(t: TestContext): Promise<[Node, Client]> {
  const node = await serve();
  const client = new Client(node.address, { timeout: 2 * HOUR, attemptTimeout: HOUR, firstPause: HOUR, longestPause: HOUR });
  t.after(() => client.close());
  return [node, client];
}

for (const [name, call] of Object.entries(CALLS)) {
  for (const stage of name === 'status' ? ['leader lookup'] : ['leader lookup', 'request', 'backoff']) {
    test(`a signal ends ${name} during the ${stage}`, LIMIT, async (t) => {
      const [node, client] = await connect(t);
      const controller = new AbortController();
      const answer = (): object => {
        setTimeout(() => controller.abort(new Error('no longer needed')), 20);
        return stage === 'backoff' ? noLeader : silence;
      };
      node.answers = [answer];
      if (stage === 'leader lookup') node.status = answer;
      await assert.rejects(call(client.with({ signal: controller.signal })), /no longer needed/);
    });
  }

  test(`${name} sends nothing with an aborted signal`, LIMIT, async (t) => {
    const [node, client] = await connect(t);
    node.answers = [{}];
    await client.get('k');
    await assert.rejects(call(client.with({ signal: AbortSignal.abort() })), { name: 'AbortError' });
    assert.deepEqual([node.asked.length, node.statusCalls], [1, 1]);
  });

  test(`a timeout ends ${name}`, LIMIT, async (t) => {
    const [node, client] = await connect(t);
    node.answers = [silence];
    if (name === 'status') node.status = () => silence;
    await assert.rejects(call(client.with({ timeout: 50 })), RedanError);
  });
}
