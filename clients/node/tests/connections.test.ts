// Which addresses and connections the client uses, against stand-ins for nodes.

import { status } from '@grpc/grpc-js';
import assert from 'node:assert/strict';
import { setMaxListeners } from 'node:events';
import { test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';

import { Client, CompactedError } from '../src/index.js';
import { leading, type Node, noLeader, refusal, serve, silence, STREAMS_MAX, wrongPassword } from './stand_in.js';

const QUICK = { timeout: 90_000, attemptTimeout: 90_000, firstPause: 1, longestPause: 10 };
const SUM = { value: '7' };
const STARTED = [{ next: { index: '1' } }];
/** Each way in which a request is sent, with its answer. */
const CALLS: Record<string, [(client: Client) => Promise<unknown>, object]> = {
  'short call': [(client) => client.increment('n'), SUM],
  'blocking pop': [(client) => client.listPop('jobs', { wait: 60_000 }), {}],
  'blocking command': [(client) => client.execute('BLPOP', 'jobs', 0), {}],
  pipeline: [(client) => client.pipeline().command('PING').execute(), { values: [{ status: 'PONG' }] }],
  scan: [(client) => client.scanStream().next(), [{}]],
  watch: [(client) => client.watch({ key: 'k' }).ready(), STARTED],
};

/** Serve a node of another cluster. */
async function foreign(): Promise<Node> {
  const other = await serve();
  other.status = () => leading([other], other, 'theirs');
  other.answers = [SUM];
  return other;
}

async function followerOf(leader: Node, ...answers: object[]): Promise<Node> {
  const node = await serve();
  node.status = () => leading([node, leader], leader);
  node.answers = answers;
  return node;
}

for (const why of ['another cluster', 'another password']) {
  for (const [name, [ask, answer]] of Object.entries(CALLS)) {
    test(`${name} stays at the given address if the leader's has ${why}`, async () => {
      const other = await foreign();
      other.answers = [answer];
      if (why === 'another password') other.status = () => wrongPassword;
      const node = await followerOf(other, answer);
      await using client = new Client(node.address, QUICK);
      await ask(client);
      assert.deepEqual([node.asked.length, other.asked.length], [1, 0]);
    });
  }

  test(`client does not fail over to a member's address that has ${why}`, async () => {
    const [node, other] = [await serve(), await foreign()];
    if (why === 'another password') other.status = () => wrongPassword;
    node.status = () => leading([node, other], node);
    node.answers = [noLeader, SUM, [refusal(status.OUT_OF_RANGE, 'COMPACTED', 'rejected')]];
    await using client = new Client(node.address, QUICK);
    await client.increment('n');
    assert.equal(other.asked.length, 0);
    assert.equal((await client.status()).clusterId, 'ours');
    await assert.rejects(client.watch({ key: 'k' }).ready(), CompactedError);
    assert.equal(other.asked.length, 0);
  });
}

for (const isGiven of [false, true]) {
  test(`watch goes only to a shard of its own cluster, ${isGiven ? 'given' : 'named by the error'}`, async () => {
    const [node, owner, other] = [await serve(), await serve(), await foreign()];
    const nodes = isGiven ? other.address : `${other.address},${owner.address}`;
    node.answers = [[refusal(status.FAILED_PRECONDITION, 'WRONG_SHARD', 'not_applied', { nodes })]];
    node.shardIds = ['ours', 'shard 1'];
    owner.status = () => leading([owner], owner, 'shard 1');
    owner.answers = other.answers = [STARTED];
    await using client = new Client(isGiven ? [node.address, owner.address] : node.address, QUICK);
    await client.watch({ key: 'k' }).ready();
    assert.deepEqual([owner.asked.length, other.asked.length], [1, 0]);
  });
}

test('discovered leader is asked for its cluster once on each connection', async () => {
  const leader = await serve();
  leader.answers = [{}];
  const node = await followerOf(leader);
  await using client = new Client(node.address, QUICK);
  await client.increment('n');
  await client.increment('n');
  // A call that kept its place after its end would lead to a further connection.
  for (let count = 0; count < STREAMS_MAX; count++) await client.execute('BLPOP', 'jobs', 0);
  assert.deepEqual([node.statusCalls, leader.statusCalls], [1, 2]);
});

test('cluster is checked again after a call was refused', async () => {
  const leader = await serve();
  leader.answers = [{}, refusal(status.FAILED_PRECONDITION, 'WRONG_CLUSTER', 'not_applied'), {}];
  const node = await followerOf(leader);
  await using client = new Client(node.address, QUICK);
  await client.execute('BLPOP', 'jobs', 0);
  node.status = () => noLeader;
  await client.execute('BLPOP', 'jobs', 0);
  // Once for each of the two connections for waiting calls, and once to find the leader.
  assert.deepEqual([leader.asked.length, leader.statusCalls], [3, 3]);
});

test('new cluster id at a given address is adopted', async () => {
  const [node, restored] = [await serve(), await foreign()];
  node.answers = [SUM, noLeader];
  await using client = new Client(node.address, QUICK);
  await client.increment('n');
  node.status = () => leading([node, restored], restored, 'theirs');
  await client.increment('n');
  assert.equal(restored.asked.length, 1);
});

for (const [name, [ask, answer]] of Object.entries(CALLS)) {
  test(`${name} names its cluster at a discovered address, and leaves a node that refuses it`, async () => {
    const leader = await serve();
    const refused = refusal(status.FAILED_PRECONDITION, 'WRONG_CLUSTER', 'not_applied');
    leader.answers = [Array.isArray(answer) ? [refused] : refused];
    const node = await followerOf(leader, answer);
    await using client = new Client(node.address, QUICK);
    await ask(client);
    assert.deepEqual([[...new Set(leader.clusterIds)], node.clusterIds], [['ours'], [undefined]]);
  });
}

for (const [name, [ask, answer]] of Object.entries(CALLS).slice(1)) {
  test(`${name} that waits holds up neither short calls nor others like it`, { timeout: 60_000 }, async (context) => {
    const node = await serve();
    node.answers = [Array.isArray(answer) ? [] : silence];
    await using client = new Client(node.address, QUICK);
    const ending = new AbortController();
    setMaxListeners(0, ending.signal);
    context.after(() => ending.abort());
    const bounded = client.with({ signal: ending.signal });
    for (let count = 0; count <= STREAMS_MAX; count++) ask(bounded).catch(() => undefined);
    while (node.asked.length <= STREAMS_MAX) await sleep(10, undefined, { signal: context.signal });
    node.answers = [SUM];
    await client.increment('n');
  });
}
