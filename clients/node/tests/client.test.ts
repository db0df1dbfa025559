// What the client repeats and what it does not, against stand-ins for nodes.

import { status } from '@grpc/grpc-js';
import assert from 'node:assert/strict';
import { test } from 'node:test';

import {
  AuthenticationError,
  Client,
  type ClientOptions,
  NotAppliedError,
  OutcomeUnknownError,
  RedanError,
  RequestError,
} from '../src/index.js';
import {
  connectionLost,
  leading,
  lost,
  type Node,
  noLeader,
  outOfMemory,
  overloaded,
  refusal,
  serve,
  wrongPassword,
  wrongType,
} from './stand_in.js';

const QUICK = { timeout: 90_000, attemptTimeout: 30_000, firstPause: 1, longestPause: 10 };
const SUM = { value: '7' };

async function using(
  nodes: (Node | string)[],
  options: ClientOptions,
  run: (client: Client) => Promise<void>,
): Promise<void> {
  const addresses = nodes.map((node) => (typeof node === 'string' ? node : node.address));
  const client = new Client(addresses, { ...QUICK, ...options });
  try {
    await run(client);
  } finally {
    client.close();
  }
}

for (const [name, failure] of Object.entries({
  'no leader': noLeader,
  overloaded,
  'leadership lost': lost,
  'connection lost': connectionLost,
})) {
  test(`write is retried with the same request id: ${name}`, async () => {
    const node = await serve();
    node.answers = [failure, failure, SUM];
    await using([node], {}, async (client) => assert.equal(await client.increment('n'), 7n));
    const ids = node.asked.map((request) => request.requestId);
    assert.equal(ids.length, 3);
    assert.equal(new Set(ids).size, 1);
    assert.notEqual(ids[0], '');
  });
}

test('retry has an age only after an attempt that may have been applied, and ends when its id has expired', async () => {
  const node = await serve();
  node.answers = [noLeader, lost, noLeader, refusal(status.FAILED_PRECONDITION, 'REQUEST_ID_EXPIRED', 'unknown'), SUM];
  await using([node], {}, async (client) => {
    await assert.rejects(client.increment('n'), { name: 'OutcomeUnknownError', reason: 'REQUEST_ID_EXPIRED' });
  });
  assert.deepEqual(
    node.asked.map((request) => request.requestAge !== null),
    [false, false, true, true],
  );
});

test('each write gets its own request id', async () => {
  const node = await serve();
  node.answers = [SUM];
  await using([node], {}, async (client) => {
    await client.increment('n');
    await client.increment('n');
  });
  assert.notEqual(node.asked[0].requestId, node.asked[1].requestId);
});

test('without request ids only unapplied writes are retried', async () => {
  const node = await serve();
  node.answers = [noLeader, lost, SUM];
  await using([node], { requestIds: false }, (client) => assert.rejects(client.increment('n'), OutcomeUnknownError));
  assert.deepEqual(
    node.asked.map((request) => request.requestId),
    ['', ''],
  );
});

test('read is retried after an unknown outcome', async () => {
  const node = await serve();
  node.answers = [lost, connectionLost, { value: Buffer.from('v') }];
  await using([node], { requestIds: false }, async (client) => {
    assert.deepEqual(await client.get('k'), Buffer.from('v'));
  });
  assert.equal(node.asked.length, 3);
});

for (const failure of [
  lost,
  connectionLost,
  refusal(status.DEADLINE_EXCEEDED),
  refusal(status.CANCELLED),
  refusal(status.RESOURCE_EXHAUSTED),
]) {
  test(`a read never has an unknown outcome: ${status[failure.code]}`, async () => {
    const node = await serve();
    node.answers = [failure];
    await using([node], { timeout: 1000, attemptTimeout: 500 }, async (client) => {
      await assert.rejects(client.get('k'), NotAppliedError);
      await assert.rejects(client.execute('GET', 'k'), NotAppliedError);
      await assert.rejects(client.pipeline().get('k').execute(), NotAppliedError);
      const results = await client.pipeline().set('k', 'v').get('k').execute({ throwErrors: false });
      assert.ok(results[0] instanceof OutcomeUnknownError);
      assert.ok(results[1] instanceof NotAppliedError);
    });
  });
}

for (const [name, failure, kind] of [
  ['rejected', wrongType, RequestError],
  ['wrong password', wrongPassword, AuthenticationError],
  ['out of memory', outOfMemory, NotAppliedError],
  ['reply not kept', refusal(status.RESOURCE_EXHAUSTED, 'REPLY_NOT_KEPT', 'unknown'), OutcomeUnknownError],
  ['no such call', refusal(status.UNIMPLEMENTED), RequestError],
  ['message too long', refusal(status.RESOURCE_EXHAUSTED), OutcomeUnknownError],
] as const) {
  test(`permanent error is not retried: ${name}`, async () => {
    const node = await serve();
    node.answers = [failure];
    await using([node], {}, (client) => assert.rejects(client.set('k', 'v'), kind));
    assert.equal(node.asked.length, 1);
  });
}

for (const [name, refused, kind] of [
  ['out of memory', outOfMemory, OutcomeUnknownError],
  ['rejected', refusal(status.INVALID_ARGUMENT, 'INVALID_REQUEST', 'rejected'), OutcomeUnknownError],
  ['wrong password', wrongPassword, OutcomeUnknownError],
  ['the answer of the command itself', wrongType, RequestError],
] as const) {
  test(`write outcome stays unknown if the retry is rejected: ${name}`, async () => {
    const node = await serve();
    node.answers = [lost, noLeader, refused];
    await using([node], {}, async (client) => {
      await assert.rejects(client.increment('n'), (error: Error) => {
        assert.ok(error instanceof kind, error.message);
        assert.ok(error.message.includes(refused.details), error.message);
        return true;
      });
    });
    assert.equal(node.asked.length, 3);
  });
}

test('write outcome stays unknown if the retries time out', async () => {
  const node = await serve();
  node.answers = [lost, noLeader];
  await using([node], { timeout: 2000, attemptTimeout: 1000 }, (client) =>
    assert.rejects(client.increment('n'), OutcomeUnknownError),
  );
});

test('write outcome stays unknown if the client is closed', async () => {
  const node = await serve();
  await using([node], {}, async (client) => {
    node.answers = [
      () => {
        client.close();
        return lost;
      },
    ];
    await assert.rejects(client.increment('n'), OutcomeUnknownError);
  });
});

for (const [name, times] of [
  ['GET', 2],
  ['incr', 2],
  ['SHUTDOWN', 1],
  ['CONFIG', 1],
] as const) {
  test(`only key commands are retried after an unknown outcome: ${name}`, async () => {
    const node = await serve();
    node.answers = [connectionLost, wrongType];
    await using([node], {}, (client) => assert.rejects(client.execute(name, 'x')));
    assert.equal(node.asked.length, times);
  });
}

test('call times out with the last error', async () => {
  const node = await serve();
  node.answers = [noLeader];
  await using([node], { timeout: 2000, attemptTimeout: 1000 }, async (client) => {
    await assert.rejects(client.increment('n'), (error: RedanError) => {
      // The time limit may end the last attempt while it waits for its answer.
      assert.ok(error.reason === 'NO_LEADER' || error.code === 'DEADLINE_EXCEEDED', error.message);
      return true;
    });
  });
  assert.ok(node.asked.length >= 1);
});

test('requests go to the leader that a follower reports', async () => {
  const [node, leader] = [await serve(), await serve()];
  node.status = () => leading([node, leader], leader);
  leader.answers = [SUM];
  await using([node], {}, async (client) => {
    await client.increment('n');
    await client.increment('n');
  });
  assert.deepEqual([node.asked.length, leader.asked.length, node.statusCalls], [0, 2, 1]);
});

test('node without a leader is used only if no other has one', async () => {
  const [cutOff, other] = [await serve(), await serve()];
  cutOff.status = () => ({ node: 'n1' });
  cutOff.answers = other.answers = [SUM];
  for (const calls of [0, 1]) {
    await using([cutOff, other], {}, async (client) => assert.equal(await client.increment('n'), 7n));
    assert.equal(cutOff.asked.length, calls);
    other.status = cutOff.status;
  }
});

test('new term triggers a new leader lookup', async () => {
  const [node, next] = [await serve(), await serve()];
  node.answers = [{ header: { term: '2' }, value: '1' }];
  next.answers = [SUM];
  await using([node], {}, async (client) => {
    assert.equal(await client.increment('n'), 1n);
    node.status = () => leading([node, next], next);
    assert.equal(await client.increment('n'), 7n);
  });
});

test('client switches to another node after a failure or a timeout', async () => {
  const [node, other] = [await serve(), await serve()];
  node.answers = [refusal(status.UNAVAILABLE, 'SHUTTING_DOWN', 'not_applied')];
  other.status = () => leading([other, node], node);
  other.answers = [SUM];
  await using(['127.0.0.1:1', node, other], {}, async (client) => assert.equal(await client.increment('n'), 7n));
  assert.ok(node.asked.length >= 1); // after some time it may be asked again
  assert.equal(other.asked.length, 1);
});

test('password is sent with every call', async () => {
  const node = await serve();
  node.answers = [SUM];
  await using([node], { password: 'secret' }, async (client) => {
    await client.increment('n');
  });
  assert.deepEqual(node.authorization, ['Bearer secret']);
});

test('user name is sent with the password', async () => {
  const node = await serve();
  node.answers = [SUM];
  await using([node], { user: 'ann', password: 'grün' }, async (client) => void (await client.increment('n')));
  assert.equal(node.authorization[0], `Basic ${Buffer.from('ann:grün').toString('base64')}`);
});

test('text that looks like base64 is not decoded', async () => {
  const node = await serve();
  node.answers = [{ applied: true }];
  await using([node], {}, async (client) => {
    await client.set('abcd', 'AAAA');
    await client.set(new Uint8Array([0, 255]), 12.5);
  });
  assert.deepEqual(
    node.asked.map((request) => [request.key.toString('latin1'), request.value.toString('latin1')]),
    [
      ['abcd', 'AAAA'],
      ['\x00\xff', '12.5'],
    ],
  );
});

test('invalid addresses, numbers and timeouts are rejected', () => {
  for (const address of ['', 'nowhere:0', 'a:b', '::1', []]) {
    assert.throws(() => new Client(address), RangeError);
  }
  assert.throws(() => new Client('h:1', { timeout: 0 }), /timeout is 0/);
  for (const password of ['grün', 'se\ncret', 'se\u0001cret']) {
    assert.throws(() => new Client('h:1', { password }), /^RangeError: the password has characters that gRPC cannot carry/);
  }
  const client = new Client(['[::1]:7400', 'host']);
  assert.throws(() => client.pipeline().set('k', NaN), TypeError);
  client.close();
});

test('call on a closed client fails', async () => {
  const client = new Client('127.0.0.1:1', QUICK);
  client.close();
  await assert.rejects(client.get('k'), /closed/);
});

test('connection failure is reported as not applied', async () => {
  await using(['127.0.0.1:1'], { timeout: 1000, attemptTimeout: 500 }, async (client) => {
    await assert.rejects(client.get('k'), NotAppliedError);
    await assert.rejects(client.set('k', 'v'), NotAppliedError);
  });
});
