// Ranges, transactions, watches, leases and locks against a real cluster (REDAN_ADDRESSES); left out without.

import { credentials } from '@grpc/grpc-js';
import assert from 'node:assert/strict';
import { test } from 'node:test';

import { Client, CompactedError, KVService, LeaseLostError, LockHeldError, RequestError, type Watch } from '../src/index.js';

const addresses = process.env['REDAN_ADDRESSES'] ?? '';
const skip = addresses === '' && 'REDAN_ADDRESSES names no nodes';
const text = (value: Buffer | null) => value && String(value);

async function using(run: (client: Client) => Promise<void>): Promise<void> {
  await using client = new Client(addresses, { database: 5 });
  await client.execute('FLUSHDB');
  await run(client);
}

async function take(watch: Watch, count: number) {
  const changes = [];
  for (let number = 0; number < count; number += 1) changes.push((await watch.next()).value!);
  return changes;
}

test('keys are read with their versions, which transactions compare', { skip }, () =>
  using(async (client) => {
    const holds = async (version: bigint, comparison?: 'notEqual') => {
      const transaction = client.transaction().expectVersion('k', version, comparison);
      transaction.success.set('k', 'v');
      return (await transaction.execute()).succeeded;
    };
    assert.deepEqual(await client.getVersioned('k'), { version: 0n, type: 'none', value: null, collection: null });
    assert.deepEqual([await holds(0n), await holds(0n)], [true, false]);
    const version = await client.version('k');
    const value = Buffer.from('v');
    assert.deepEqual(await client.getVersioned('k'), { version, type: 'string', value, collection: null });
    assert.deepEqual([await holds(version, 'notEqual'), await holds(version), await holds(version)], [false, true, false]);
    await client.execute('RPUSH', 'list', 'v');
    const list = await client.getVersioned('list');
    assert.deepEqual([list.version > version, list.type, list.collection], [true, 'list', [value]]);
  }),
);

test('scan stream returns all matching keys', { skip }, () =>
  using(async (client) => {
    const stored = new Map(Array.from({ length: 300 }, (_, number) => [`key:${number}`, String(number)]));
    await client.setMany([...stored, ['other', '']]);
    const found = new Map();
    for await (const { key, value } of client.scanStream('key:*', { withValues: true, pageSize: 20 })) {
      found.set(String(key), text(value));
    }
    assert.deepEqual(found, stored);
  }),
);

test('ranges are read and removed in order', { skip }, () =>
  using(async (client) => {
    const numbers = Array.from({ length: 100 }, (_, number) => String(number).padStart(3, '0'));
    await client.setMany(numbers.map((number) => [`user:${number}`, number] as const));
    await client.hashSet('v', { f: 1 });
    const found = [];
    for await (const { key, value } of client.range({ prefix: 'user:', pageSize: 7 })) found.push([key, value].join());
    assert.deepEqual(
      found,
      numbers.map((number) => `user:${number},${number}`),
    );
    const last = [];
    for await (const entry of client.range({ start: 'user:098', reverse: true, limit: 2, keysOnly: true })) last.push(entry);
    assert.deepEqual(last, [
      { key: Buffer.from('v'), value: null, type: 'hash', valueOmitted: false },
      { key: Buffer.from('user:099'), value: null, type: 'string', valueOmitted: false },
    ]);
    assert.equal(await client.deleteRange({ start: 'user:', end: 'user:090', limit: 5 }), 5);
    assert.equal(await client.deleteRange({ prefix: 'user:' }), 95);
    for await (const { key } of client.range()) assert.equal(String(key), 'v');
  }),
);

test('compare and swap stores only if the value matches', { skip }, () =>
  using(async (client) => {
    assert.deepEqual(await client.compareAndSwap('k', null, 'a', { ttl: 100_000 }), { swapped: true, current: null });
    assert.deepEqual(await client.compareAndSwap('k', 'x', 'b'), { swapped: false, current: Buffer.from('a') });
    assert.equal((await client.compareAndSwap('k', 'a', null)).swapped, true);
    assert.equal(await client.get('k'), null);
  }),
);

test('transaction runs the branch that its conditions select', { skip }, () =>
  using(async (client) => {
    await client.set('balance', 10);
    const transaction = client.transaction().expectValue('balance', 10).expectExists('payment', false);
    transaction.expectValue('balance', '0', 'greater').expectValue('none', '', 'notEqual');
    transaction.success.increment('balance', -3).set('payment', 3).command('HSET', 'h', 'f', 1);
    transaction.failure.get('balance');
    assert.deepEqual(await transaction.execute(), { succeeded: true, results: [7n, true, 1n] });
    assert.deepEqual(await transaction.execute(), { succeeded: false, results: [Buffer.from('7')] });
    const failing = client.transaction();
    failing.success.increment('h').increment('balance');
    await assert.rejects(failing.execute(), RequestError);
    const { results } = await failing.execute({ throwErrors: false });
    assert.ok(results[0] instanceof RequestError);
    assert.equal(results[1], 9n);
  }),
);

test('per-call options are applied', { skip }, () =>
  using(async (client) => {
    await client.set('k', 'v');
    assert.equal(text(await client.with({ readMode: 'linearizable' }).get('k')), 'v');
    const stale = client.with({ readMode: 'stale', timeout: 5000 });
    assert.equal(await stale.hashGet('none', 'f'), null);
    assert.deepEqual(await stale.pipeline().get('none').execute(), [null]);
    assert.equal(await stale.execute('GET', 'none'), null);
    const stop = new AbortController();
    const popped = client.with({ signal: stop.signal }).listPop('empty', { wait: 600_000 });
    stop.abort(new Error('enough'));
    await assert.rejects(popped, /enough/);
  }),
);

test('watch reports changes since its start', { skip }, () =>
  using(async (client) => {
    await client.set('user:1', 'old');
    await using watch = client.watch({ prefix: 'user:', withPrevious: true });
    await watch.ready();
    await client.set('other', 1);
    await client.set('user:1', 'new');
    await client.increment('user:2');
    await client.delete('user:1');
    const [stored, counted, removed] = await take(watch, 3);
    assert.deepEqual([stored?.kind, stored?.event, text(stored?.value ?? null)], ['stored', 'set', 'new']);
    assert.deepEqual([stored?.previousType, text(stored?.previousValue ?? null)], ['string', 'old']);
    assert.deepEqual([text(counted?.key ?? null), counted?.previousValue], ['user:2', null]);
    assert.deepEqual([removed?.kind, removed?.type, removed?.value], ['removed', '', null]);
    const seen = [];
    for await (const { key } of client.watch({ start: 'user:', end: 'user;', position: stored!.position })) {
      seen.push(String(key));
      if (seen.length === 3) break;
    }
    assert.deepEqual(seen, ['user:1', 'user:2', 'user:1']);
    const waiting = watch.next();
    await watch.close();
    assert.equal((await waiting).done, true);
    await assert.rejects(client.watch({ key: 'k', position: { index: 1n, place: 0 } }).next(), CompactedError);
  }),
);

test('keys are deleted when their lease ends', { skip }, () =>
  using(async (client) => {
    const lease = await client.lease(1000);
    await client.set('k', 'v', { leaseId: lease.id });
    await new Promise((resolve) => setTimeout(resolve, 2500)); // longer than it lives without being kept alive
    const info = await client.getLease(lease.id);
    assert.deepEqual(info.keys, [{ database: 5, key: Buffer.from('k') }]);
    assert.ok(info.remaining > 0 && info.ttl === 1000 && !lease.isLost);
    const listed = [];
    for await (const id of client.listLeases()) listed.push(id);
    assert.ok(listed.includes(lease.id));
    await lease.close();
    await lease.close();
    assert.equal(await client.get('k'), null);
    await assert.rejects(client.getLease(lease.id), LeaseLostError);
  }),
);

test('lock has one holder at a time', { skip }, () =>
  using(async (client) => {
    const tokens: bigint[] = [];
    let inside = 0;
    const work = () =>
      client.withLock('node-jobs', {}, async (lock) => {
        inside += 1;
        assert.equal(inside, 1);
        tokens.push(lock.token);
        const guarded = client.transaction().expectLock('node-jobs', lock.token);
        guarded.success.increment('done');
        assert.equal((await guarded.execute()).succeeded, true);
        inside -= 1;
      });
    await Promise.all(Array.from({ length: 8 }, work));
    assert.deepEqual(tokens, [...tokens].sort((a, b) => Number(a - b)));
    assert.equal(text(await client.get('done')), '8');
    assert.deepEqual(await client.getLock('node-jobs'), { leaseId: 0n, token: 0n, waiting: 0 });
  }),
);

test('waiting for a lock ends at the timeout or on abort', { skip }, () =>
  using(async (client) => {
    await using lease = await client.lease(10_000);
    const first = await client.lock('node-a', { lease });
    await assert.rejects(client.lock('node-a', { wait: 0 }), LockHeldError);
    await assert.rejects(client.lock('node-a', { wait: 50 }), LockHeldError);
    await assert.rejects(client.lock('node-a', { signal: AbortSignal.timeout(50) }), { name: 'TimeoutError' });
    const next = client.lock('node-a');
    while ((await client.getLock('node-a')).waiting === 0);
    await first.release();
    await using second = await next;
    assert.ok(second.token > first.token);
  }),
);

test('lock with a revoked lease is reported as revoked', { skip }, () =>
  using(async (client) => {
    const run = client.withLock('node-lost', { ttl: 60_000 }, async (lock) => {
      const stub = new KVService(addresses.split(',')[0] as string, credentials.createInsecure());
      const request = { leaseId: String(lock.lease.id) };
      await new Promise((resolve) => stub.leaseRevoke(request, (error) => resolve(error)));
      stub.close();
    });
    await assert.rejects(run, (error) => error instanceof LeaseLostError && error.message.endsWith('it was revoked'));
  }),
);

test('closing the client revokes its leases', { skip }, async () => {
  const client = new Client(addresses);
  await client.lock('node-left');
  await client.close();
  await using other = new Client(addresses);
  assert.equal((await other.getLock('node-left')).leaseId, 0n);
});
