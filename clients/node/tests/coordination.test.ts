// Ranges, watches, leases and locks while nodes fail, against stand-ins for nodes.

import { status } from '@grpc/grpc-js';
import assert from 'node:assert/strict';
import { test } from 'node:test';

import {
  Client,
  CompactedError,
  LeaseLostError,
  LockHeldError,
  NotAppliedError,
  OutcomeUnknownError,
} from '../src/index.js';
import { connectionLost, leading, lost, type Node, noLeader, refusal, serve } from './stand_in.js';

const QUICK = { timeout: 90_000, attemptTimeout: 30_000, firstPause: 1, longestPause: 10 };
const SHORT = { timeout: 1000, attemptTimeout: 500, firstPause: 10, longestPause: 20 };
const GRANTED = { leaseId: '7', ttl: { seconds: '1', nanos: 0 } };
const gone = refusal(status.NOT_FOUND, 'LEASE_NOT_FOUND', 'rejected');
const compacted = refusal(status.OUT_OF_RANGE, 'COMPACTED', 'rejected');

function page(nextPageToken: string, ...keys: string[]): object {
  return { entries: keys.map((key) => ({ key: Buffer.from(key), type: 'string' })), nextPageToken };
}

async function keysOf(entries: AsyncIterable<{ key: Buffer }>): Promise<string[]> {
  const found = [];
  for await (const { key } of entries) found.push(String(key));
  return found;
}

test('scan stream resumes after its last response', async () => {
  const node = await serve();
  node.answers = [[page('1', 'a'), connectionLost], [noLeader], [page('2', 'b'), null], [page('', 'c')]];
  await using client = new Client(node.address, QUICK);
  assert.deepEqual(await keysOf(client.scanStream()), ['a', 'b', 'c']);
  assert.deepEqual(
    node.asked.map(({ pageToken }) => pageToken),
    ['', '1', '1', '2'],
  );
});

test('scan stream ends on a permanent error, and on abort', async () => {
  const node = await serve();
  node.answers = [[gone], [page('1', 'a')]];
  await using client = new Client(node.address, QUICK);
  await assert.rejects(keysOf(client.scanStream()), { reason: 'LEASE_NOT_FOUND' });
  const ending = new AbortController();
  const keys = client.with({ signal: ending.signal }).scanStream();
  await keys.next();
  const waiting = keys.next();
  ending.abort(new Error('enough'));
  await assert.rejects(waiting, /enough/);
});

test('range reads all pages despite failed calls', async () => {
  const node = await serve();
  node.answers = [page('2', 'a', 'b'), lost, page('3'), noLeader, page('', 'c')];
  await using client = new Client(node.address, QUICK);
  const entries = client.with({ readMode: 'stale' }).range({ prefix: 'x', pageSize: 2, reverse: true });
  assert.deepEqual(await keysOf(entries), ['a', 'b', 'c']);
  assert.deepEqual(
    node.asked.map(({ pageToken }) => pageToken),
    ['', '2', '2', '3', '3'],
  );
  const { limit, reverse, readMode, prefix } = node.asked[4];
  assert.deepEqual([limit, reverse, readMode, String(prefix)], [2, true, 'READ_MODE_STALE', 'x']);
});

test('range stops at its limit', async () => {
  for (const [limit, pages] of [
    [1, 1],
    [2, 1],
    [3, 2],
    [0, 2],
  ] as const) {
    const node = await serve();
    node.answers = [page('2', 'a', 'b'), page('', 'c', 'd')];
    await using client = new Client(node.address, QUICK);
    assert.equal((await keysOf(client.range({ start: 'a', limit }))).length, limit || 4);
    assert.equal(node.asked.length, pages);
  }
});

test('missing or conflicting key selectors are rejected', async () => {
  await using client = new Client('127.0.0.1:1', QUICK);
  await assert.rejects(client.deleteRange({}), RangeError);
  await assert.rejects(client.deleteRange({ prefix: 'a', end: 'b' } as never), RangeError);
  assert.throws(() => client.watch({}), RangeError);
  assert.throws(() => client.watch({ key: 'a', prefix: 'b' }), RangeError);
  await assert.rejects(client.set('a', 'b', { ttl: 1, leaseId: 1n }), RangeError);
});

function told(index: number, ...values: number[]): object {
  const changes = values.map((value, place) => ({
    index: String(index),
    place,
    kind: 'CHANGE_KIND_STORED',
    key: Buffer.from('k'),
    value: Buffer.from(String(value)),
  }));
  return { changes, next: { index: String(index + 1), place: 0 } };
}

async function values(client: Client, count: number): Promise<string[]> {
  const found = [];
  await using watch = client.watch({ key: 'k' });
  while (found.length < count) found.push(String((await watch.next()).value?.value));
  return found;
}

for (const [name, end] of Object.entries({ 'a refusal': noLeader, 'a lost connection': connectionLost, 'an end': null })) {
  test(`watch resumes at its position on another node, after ${name}`, async () => {
    const [node, other] = [await serve(), await serve()] as [Node, Node];
    node.answers = [[told(5), told(6, 1, 2), told(8, 3), end]];
    other.answers = [[told(9), told(10, 4)]];
    other.status = () => leading([other, node], other);
    await using client = new Client([node.address, other.address], QUICK);
    assert.deepEqual(await values(client, 4), ['1', '2', '3', '4']);
    assert.equal(other.asked[0].start.index, '9');
  });
}

test('watch is redirected to the shard that owns its keys', async () => {
  const [node, cutOff, owner] = [await serve(), await serve(), await serve()] as [Node, Node, Node];
  const nodes = `${cutOff.address},${owner.address}`;
  node.answers = [[refusal(status.FAILED_PRECONDITION, 'WRONG_SHARD', 'not_applied', { nodes })]];
  cutOff.answers = [[refusal(status.UNAVAILABLE, 'SHARD_UNREACHABLE', 'not_applied')]];
  owner.answers = [[told(5), told(6, 1)]];
  await using client = new Client(node.address, QUICK);
  assert.deepEqual(await values(client, 1), ['1']);
});

test('watch tries the other nodes after a compaction error', async () => {
  const [node, other] = [await serve(), await serve()] as [Node, Node];
  node.answers = [[told(5), told(6, 1), connectionLost], [compacted]];
  other.answers = [[told(7), told(8, 2), connectionLost], [compacted]];
  await using client = new Client([node.address, other.address], QUICK);
  const watch = client.watch({ key: 'k' });
  assert.equal(String((await watch.next()).value?.value), '1');
  assert.equal(String((await watch.next()).value?.value), '2');
  await assert.rejects(watch.next(), CompactedError);
  await assert.rejects(watch.next(), CompactedError);
});

test('watch switches away from a partitioned node', async () => {
  const [node, other] = [await serve(), await serve()] as [Node, Node];
  other.status = () => leading([other], other);
  other.answers = [[told(5), told(6, 1)]];
  node.answers = [[told(5), told(5)]];
  await using client = new Client([node.address, other.address], QUICK);
  const watch = client.watch({ key: 'k' });
  await watch.ready();
  node.status = () => ({ node: 'n1', leader: '', term: '1', members: [] });
  assert.equal(String((await watch.next()).value?.value), '1');
});

test('watch fails if no node is available, and can be retried', async () => {
  const node = await serve();
  node.answers = [[told(5), connectionLost], [connectionLost]];
  await using client = new Client(node.address, SHORT);
  const watch = client.watch({ key: 'k' });
  await assert.rejects(watch.next(), NotAppliedError);
  node.answers = [[told(5), told(6, 1)]];
  assert.equal(String((await watch.next()).value?.value), '1');
});

test('lease is lost if renewals fail until it expires', async () => {
  const node = await serve();
  node.answers = [GRANTED, lost];
  await using client = new Client(node.address, SHORT);
  const begun = performance.now();
  const lease = await client.lease(1000);
  assert.equal(lease.isLost, false);
  const { signal } = lease;
  // The timer of the lease itself does not keep the program running.
  const running = setInterval(() => undefined, 1000);
  await new Promise((resolve) => signal.addEventListener('abort', resolve));
  clearInterval(running);
  assert.ok(performance.now() - begun >= 999);
  assert.ok(signal.reason instanceof LeaseLostError);
  assert.match(signal.reason.message, /not kept alive in time$/);
  await assert.rejects(lease.close(), LeaseLostError);
});

test('failing to acquire a lock revokes its lease', async () => {
  const node = await serve();
  node.answers = [GRANTED, { acquired: false, token: '0' }, { deleted: '0' }];
  await using client = new Client(node.address, QUICK);
  await assert.rejects(client.lock('l', { wait: 0 }), LockHeldError);
  assert.equal(node.asked.length, 3);
});

test('lock request is retried with the same lease, and the lock is lost with that lease', async () => {
  const node = await serve();
  node.answers = [{ ...GRANTED, ttl: { seconds: '100', nanos: 0 } }, lost, connectionLost, { acquired: true, token: '3' }];
  await using client = new Client(node.address, QUICK);
  const lock = await client.lock('l');
  assert.equal(lock.token, 3n);
  assert.deepEqual(
    node.asked.slice(1).map(({ leaseId }) => leaseId),
    ['7', '7', '7'],
  );
  node.answers = [gone];
  await assert.rejects(lock.release(), LeaseLostError);
});

test('transaction is retried with the same request id', async () => {
  const node = await serve();
  node.answers = [lost, { succeeded: true, values: [{ integer: '1' }] }];
  await using client = new Client(node.address, QUICK);
  const transaction = client.transaction();
  transaction.success.increment('n');
  assert.deepEqual((await transaction.execute()).results, [1n]);
  assert.notEqual(node.asked[1].requestAge, null);
  assert.deepEqual(node.asked[0], { ...node.asked[1], requestAge: null });
  assert.notEqual(node.asked[0].requestId, '');
  await using careful = new Client(node.address, { ...SHORT, requestIds: false });
  for (const [command, kind] of [
    ['GET', NotAppliedError],
    ['INCR', OutcomeUnknownError],
  ] as const) {
    node.answers = [lost];
    const failing = careful.transaction();
    failing.success.command(command, 'n');
    await assert.rejects(failing.execute(), kind);
  }
});
