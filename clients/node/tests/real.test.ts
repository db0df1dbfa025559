// Every method against a real cluster, whose addresses are in REDAN_ADDRESSES; left out without.

import assert from 'node:assert/strict';
import { test } from 'node:test';

import { Client, NEVER, RequestError } from '../src/index.js';

const addresses = process.env['REDAN_ADDRESSES'] ?? '';
const skip = addresses === '' && 'REDAN_ADDRESSES names no nodes';

async function using(run: (client: Client) => Promise<void>): Promise<void> {
  const client = new Client(addresses, { database: 4 });
  try {
    await client.execute('FLUSHDB');
    await run(client);
  } finally {
    client.close();
  }
}

test('strings, conditions and counters on real nodes', { skip }, () =>
  using(async (client) => {
    assert.equal(await client.get('k'), null);
    assert.equal(await client.set('k', 'v', { condition: 'ifPresent' }), false);
    assert.equal(await client.set('k', Buffer.from([0, 255]), { condition: 'ifAbsent', ttl: 1000_500 }), true);
    assert.deepEqual(await client.swap('k', 1.5, { keepTtl: true }), Buffer.from([0, 255]));
    const ttl = (await client.ttl('k')) ?? 0;
    assert.ok(900_000 < ttl && ttl <= 1000_500);
    assert.equal(await client.swap('new', 1), null);
    assert.equal(await client.increment('n', -(2n ** 63n)), -(2n ** 63n));
    assert.equal(await client.exists('k', 'n', 'none'), 2);
    assert.equal(await client.delete('n', 'none'), 1);
    await assert.rejects(client.increment('k'), RequestError);
  }),
);

test('key expiry on real nodes', { skip }, () =>
  using(async (client) => {
    assert.equal(await client.ttl('k'), null);
    await client.set('k', '', { expireAt: new Date(Date.now() + 3600_000) });
    assert.equal(await client.persist('k'), true);
    assert.equal(await client.ttl('k'), NEVER);
    assert.equal(await client.expire('k', 60_000), true);
    assert.equal(await client.expire('none', 60_000), false);
    assert.deepEqual(await client.get('k'), Buffer.alloc(0));
    assert.equal(await client.expire('k', new Date(1980, 1, 1)), true);
    assert.equal(await client.get('k'), null);
  }),
);

test('many keys, scans, commands and pipelines on real nodes', { skip }, () =>
  using(async (client) => {
    const entries = Object.fromEntries(Array.from({ length: 300 }, (_, number) => [`key:${number}`, number]));
    assert.equal(await client.setMany(entries), true);
    assert.equal(await client.setMany([['key:1', 1]], { ifAllAbsent: true }), false);
    assert.deepEqual(await client.getMany('key:7', 'none'), [Buffer.from('7'), null]);
    const found: Record<string, number> = {};
    for await (const { key, value } of client.scan('key:*', { withValues: true, pageSize: 20 })) {
      found[String(key)] = Number(String(value));
    }
    assert.deepEqual(found, entries);
    assert.deepEqual(await client.execute('MGET', 'key:1', 'none'), [Buffer.from('1'), null]);
    const pipeline = client.pipeline().set('p', 'v', { ttl: 1000 }).get('p').get('none').delete('p').increment('n', 2);
    const results = await pipeline.command('INCR', 'key').command('SET', 'f', 1.5).increment('f').execute({
      throwErrors: false,
    });
    assert.ok(results.pop() instanceof RequestError);
    assert.deepEqual(results, [true, Buffer.from('v'), null, 1, 2n, 1n, 'OK']);
    assert.notEqual((await client.status()).leader, '');
  }),
);

const texts = (buffers: readonly Buffer[]) => buffers.map(String).sort();

test('hash field expiry on real nodes', { skip }, () =>
  using(async (client) => {
    assert.equal(await client.hashSetWithExpiry('e', { a: 1, b: 2, c: 3 }, 1_000_000), true);
    assert.equal(await client.hashSetWithExpiry('e', { a: 9 }, 'keep', { condition: 'ifAbsent' }), false);
    assert.deepEqual(await client.hashPersist('e', 'b', 'none'), [true, false]);
    assert.deepEqual(await client.hashExpire('e', 5_000_000, 'a'), [true]);
    assert.deepEqual(await client.hashGetAndExpire('e', Infinity, 'c', 'none'), [Buffer.from('3'), null]);
    const [longer, ...others] = await client.hashTtl('e', 'a', 'b', 'c', 'none');
    assert.ok(longer && longer > 1_000_000 && longer <= 5_000_000);
    assert.deepEqual(others, [Infinity, Infinity, null]);
    assert.deepEqual(await client.hashExpire('e', new Date(1000), 'a'), [true]);
    assert.deepEqual(await client.hashGetAndDelete('e', 'a', 'b'), [null, Buffer.from('2')]);
  }));

test('hashes and lists on real nodes', { skip }, () =>
  using(async (client) => {
    assert.equal(await client.hashSet('h', { a: 1, b: 'x' }), 2);
    assert.equal(await client.hashSet('h', { a: 2 }, { ifAbsent: true }), 0);
    assert.equal(await client.hashIncrement('h', 'a', 4), 5n);
    assert.deepEqual(await client.hashGetMany('h', 'a', 'none'), [Buffer.from('5'), null]);
    assert.deepEqual(texts((await client.hashGetAll('h')).flat()), ['5', 'a', 'b', 'x']);
    const scanned = [];
    for await (const pair of client.hashScan('h', 'b*')) scanned.push(pair.map(String));
    assert.deepEqual(scanned, [['b', 'x']]);
    assert.equal(await client.hashDelete('h', 'a', 'none'), 1);
    assert.equal(await client.hashGet('h', 'a'), null);

    assert.equal(await client.listPush('l', [1, 2, 'three']), 3);
    assert.equal(String(await client.listMove('l', 'm')), '1');
    assert.deepEqual((await client.listRange('l')).map(String), ['2', 'three']);
    await client.listTrim('l', -1, -1);
    assert.equal(await client.listLength('l'), 1);
    assert.deepEqual(await client.listPop(['none', 'l']), { key: Buffer.from('l'), values: [Buffer.from('three')] });
    assert.equal(await client.listPop('l', { wait: 10 }), null);
    assert.deepEqual((await client.listPop('m', { wait: 60_000 }))?.values, [Buffer.from('1')]);
  }),
);

test('sets and sorted sets on real nodes', { skip }, () =>
  using(async (client) => {
    assert.equal(await client.setAdd('s', 'a', 'b'), 2);
    await client.setAdd('t', 'b', 'c');
    assert.deepEqual(await client.setContains('s', 'a', 'none'), [true, false]);
    assert.deepEqual(texts(await client.setCombine('difference', 's', 't')), ['a']);
    assert.equal(await client.setStore('u', 'union', 's', 't'), 3);
    assert.equal(await client.setRemove('u', 'a'), 1);
    const scanned = [];
    for await (const member of client.setScan('u')) scanned.push(member);
    assert.deepEqual(texts(scanned), texts(await client.setMembers('u')));
    assert.deepEqual(texts(await client.setPop('u', 5)), ['b', 'c']);

    assert.equal(await client.sortedSetAdd('z', { a: 1, b: 2.5, c: 4 }), 3);
    assert.equal(await client.sortedSetAdd('z', [['a', 0]], 'ifGreater'), 0);
    assert.equal(await client.sortedSetIncrement('z', 'a'), 2);
    assert.deepEqual(await client.sortedSetScore('z', 'a', 'none'), [2, null]);
    assert.equal(await client.sortedSetRank('z', 'a', { reverse: true }), 2);
    assert.equal(await client.sortedSetRank('z', 'none'), null);
    const above = { score: { min: 2, minExcluded: true } };
    assert.equal(await client.sortedSetCount('z', above), 2);
    const highest = await client.sortedSetRange('z', { within: above, reverse: true, limit: 1 });
    assert.deepEqual(highest, [{ member: Buffer.from('c'), score: 4 }]);
    assert.equal(await client.sortedSetRemove('z', { rank: { start: -1 } }), 1);
    assert.equal(await client.sortedSetRemove('z', ['a']), 1);
    const popped = await client.sortedSetPop(['none', 'z'], { highest: true, wait: 60_000 });
    assert.deepEqual(popped?.members, [{ member: Buffer.from('b'), score: 2.5 }]);
  }),
);

test('collection commands in pipelines on real nodes', { skip }, () =>
  using(async (client) => {
    const pipeline = client.pipeline();
    pipeline.command('HSET', 'h', 'a', 1).command('HGETALL', 'h').command('SADD', 's', 'x').command('SMEMBERS', 's');
    pipeline.command('ZADD', 'z', 0.5, 'm').command('ZSCORE', 'z', 'm').command('ZRANGE', 'z', 0, -1, 'WITHSCORES');
    const [set, map, added, members, scoredNow, score, range] = await pipeline.execute();
    assert.deepEqual([set, added, scoredNow, score], [1n, 1n, 1n, 0.5]);
    assert.deepEqual(map, new Map([[Buffer.from('a'), Buffer.from('1')]]));
    assert.deepEqual(members, [Buffer.from('x')]);
    assert.deepEqual(range, [[Buffer.from('m'), 0.5]]);
  }),
);
