// Pipelines: what is sent together, what comes back, and what is sent again.

import assert from 'node:assert/strict';
import { test } from 'node:test';

import { Client, type ClientOptions, NotAppliedError, OutcomeUnknownError, RequestError } from '../src/index.js';
import { COMMANDS_PER_MESSAGE, MESSAGES_PER_STREAM } from '../src/pipeline.js';
import { connectionLost, type Node, serve } from './stand_in.js';

const QUICK = { timeout: 90_000, attemptTimeout: 30_000, firstPause: 1, longestPause: 10 };
const OK = { status: 'OK' };

function failed(reason: string, outcome: string): object {
  return { error: { code: 10, reason, outcome, message: 'it failed', prefix: 'ERR' } };
}

function allOk(request: { commands: object[] }): object {
  return { values: request.commands.map(() => OK) };
}

function keys(request: { commands: { args: Buffer[] }[] }): string[] {
  return request.commands.map((command) => String(command.args[1]));
}

async function using(node: Node, options: ClientOptions, run: (client: Client) => Promise<void>): Promise<void> {
  const client = new Client(node.address, { ...QUICK, ...options });
  try {
    await run(client);
  } finally {
    client.close();
  }
}

test('pipeline returns results in order, as JavaScript values', async () => {
  const node = await serve();
  node.answers = [{ values: [OK, {}, { integer: '3' }, { bulk: Buffer.from('v') }, { integer: '2' }] }];
  await using(node, {}, async (client) => {
    const pipeline = client.pipeline().set('a', 1).set('a', 2, { condition: 'ifAbsent', ttl: 1500 }).increment('n', 3);
    const results = await pipeline.get('b').delete('a', 'b').execute();
    assert.deepEqual(results, [true, false, 3n, Buffer.from('v'), 2]);
    assert.equal(pipeline.length, 0);
  });
  assert.deepEqual(
    node.asked[0].commands.map((command: { args: Buffer[] }) => command.args.join(' ')),
    ['SET a 1', 'SET a 2 NX PX 1500', 'INCRBY n 3', 'GET b', 'DEL a b'],
  );
});

test('pipeline resends everything from the first failed command on, with the age of what may have run', async () => {
  const node = await serve();
  const values = [
    OK,
    failed('WRONG_TYPE', 'OUTCOME_REJECTED'),
    failed('LEADERSHIP_LOST', 'OUTCOME_UNKNOWN'),
    failed('EARLIER_COMMAND_FAILED', 'OUTCOME_NOT_APPLIED'),
  ];
  node.answers = [{ values }, allOk];
  await using(node, {}, async (client) => {
    const pipeline = client.pipeline().set('a', 1).set('b', 2).set('c', 3).set('d', 4);
    const results = await pipeline.execute({ throwErrors: false });
    assert.ok(results[1] instanceof RequestError);
    assert.deepEqual([results[0], results[2], results[3]], [true, true, true]);
  });
  assert.deepEqual(
    node.asked.map((request) => [keys(request).join(''), request.ordered, request.requestAge !== null]),
    [
      ['abcd', true, false],
      ['cd', true, true],
    ],
  );
  assert.equal(node.asked[1].commands[0].requestId, node.asked[0].commands[2].requestId);
});

test('pipeline fails if a later write has run', async () => {
  for (const later of [OK, failed('WRONG_TYPE', 'OUTCOME_REJECTED')]) {
    const node = await serve();
    node.answers = [{ values: [failed('NO_LEADER', 'OUTCOME_NOT_APPLIED'), later] }, allOk];
    await using(node, {}, async (client) => {
      const running = client.pipeline().set('a', 1).set('a', 2).execute();
      await assert.rejects(running, { name: 'OutcomeUnknownError', reason: 'OUT_OF_ORDER' });
    });
    assert.equal(node.asked.length, 1);
  }
});

test('pipeline opens no further stream after a forgotten request id', async () => {
  const node = await serve();
  const expired = { values: Array(COMMANDS_PER_MESSAGE).fill(failed('REQUEST_ID_EXPIRED', 'OUTCOME_UNKNOWN')) };
  node.answers = [...Array(MESSAGES_PER_STREAM).fill(expired), allOk];
  await using(node, {}, async (client) => {
    const pipeline = client.pipeline();
    for (let number = 0; number <= COMMANDS_PER_MESSAGE * MESSAGES_PER_STREAM; number += 1) pipeline.set('a', number);
    await assert.rejects(pipeline.execute(), { name: 'OutcomeUnknownError', reason: 'REQUEST_ID_EXPIRED' });
  });
  assert.equal(node.asked.length, MESSAGES_PER_STREAM);
});

test('pipeline resends a later read that has run', async () => {
  const node = await serve();
  node.answers = [{ values: [failed('NO_LEADER', 'OUTCOME_NOT_APPLIED'), { status: 'old' }] }, allOk];
  await using(node, {}, async (client) => {
    assert.deepEqual(await client.pipeline().set('a', 1).get('a').execute(), [true, 'OK']);
  });
});

test('pipeline resends unanswered commands in order', async () => {
  const node = await serve();
  node.answers = [allOk, connectionLost, allOk];
  const count = 12_345; // more than one stream carries
  const wanted = Array.from({ length: count }, (_, number) => `k${number}`);
  await using(node, {}, async (client) => {
    const pipeline = client.pipeline();
    for (const key of wanted) pipeline.set(key, 1);
    assert.deepEqual(
      await pipeline.execute(),
      wanted.map(() => true),
    );
  });
  const sent = node.asked.filter((_, at) => at !== 1).flatMap(keys); // without the message that was lost
  assert.deepEqual(sent, wanted);
  const ids = (at: number): string[] => node.asked[at].commands.map((one: { requestId: string }) => one.requestId);
  assert.deepEqual(ids(1), ids(2));
});

test('without request ids a broken stream fails each unanswered command', async () => {
  const node = await serve();
  node.answers = [connectionLost];
  await using(node, { requestIds: false }, async (client) => {
    const results = await client.pipeline().increment('a').increment('b').execute({ throwErrors: false });
    assert.ok(results.every((result) => result instanceof OutcomeUnknownError));
  });
  assert.equal(node.asked.length, 1);
});

test('refused command is not resent with a later write without an id that may have run', async () => {
  const node = await serve();
  const values = [failed('NO_LEADER', 'OUTCOME_NOT_APPLIED'), failed('LEADERSHIP_LOST', 'OUTCOME_UNKNOWN')];
  node.answers = [{ values }, allOk];
  await using(node, { requestIds: false }, async (client) => {
    await client.pipeline().increment('a').increment('b').execute({ throwErrors: false });
  });
  assert.equal(node.asked.length, 1);
});

test('commands left unanswered by a cleanly closed stream have an unknown outcome and are resent', async () => {
  const node = await serve();
  node.answers = [null];
  await using(node, { requestIds: false }, async (client) => {
    const [result] = await client.pipeline().increment('a').execute({ throwErrors: false });
    assert.ok(result instanceof OutcomeUnknownError);
    assert.equal(result.code, 'UNKNOWN');
  });
  node.answers = [null, allOk];
  await using(node, {}, async (client) => {
    assert.deepEqual(await client.pipeline().set('a', 1).execute(), [true]);
  });
  assert.equal(node.asked.length, 3);
});

test('pipelined command outcome stays unknown if the retry is rejected', async () => {
  const node = await serve();
  const [lost, refused] = [failed('LEADERSHIP_LOST', 'OUTCOME_UNKNOWN'), failed('OUT_OF_MEMORY', 'OUTCOME_NOT_APPLIED')];
  node.answers = [
    { values: [failed('NO_LEADER', 'OUTCOME_NOT_APPLIED'), lost, lost] },
    { values: [refused, refused, failed('WRONG_TYPE', 'OUTCOME_REJECTED')] },
  ];
  await using(node, {}, async (client) => {
    const pipeline = client.pipeline().set('a', 1).set('b', 1).set('c', 1);
    const [a, b, c] = await pipeline.execute({ throwErrors: false });
    assert.ok(a instanceof NotAppliedError);
    assert.ok(b instanceof OutcomeUnknownError);
    assert.match(b.message, /OUT_OF_MEMORY/);
    assert.ok(c instanceof RequestError);
  });
});

test('outcome of a lost batch stays unknown if the retry is rejected', async () => {
  const node = await serve();
  const refused = failed('OUT_OF_MEMORY', 'OUTCOME_NOT_APPLIED');
  for (const broken of [connectionLost, null]) {
    node.answers = [broken, { values: [refused, refused] }];
    await using(node, {}, async (client) => {
      const results = await client.pipeline().set('a', 1).set('b', 1).execute({ throwErrors: false });
      assert.ok(results.every((result) => result instanceof OutcomeUnknownError));
    });
  }
  assert.equal(node.asked.length, 4);
});

test('unsent commands fail with the error that ended the pipeline', async () => {
  const node = await serve();
  const lost = failed('LEADERSHIP_LOST', 'OUTCOME_UNKNOWN');
  node.answers = [(request: { commands: object[] }) => ({ values: request.commands.map(() => lost) })];
  const count = 10_000; // what one stream carries
  await using(node, {}, async (client) => {
    const pipeline = client.pipeline();
    pipeline.command('CONFIG', 'RESETSTAT'); // not repeatable
    for (let number = 0; number < count; number += 1) pipeline.increment('n');
    const results = await pipeline.execute({ throwErrors: false });
    assert.equal(results.length, count + 1);
    assert.ok(results.every((result) => result instanceof OutcomeUnknownError));
  });
  assert.equal(node.asked.length, count / 500);
});

test('the first error of a command is thrown, and an empty pipeline has no results', async () => {
  const node = await serve();
  node.answers = [{ values: [OK, failed('WRONG_TYPE', 'OUTCOME_REJECTED')] }];
  await using(node, {}, async (client) => {
    await assert.rejects(client.pipeline().set('a', 1).increment('a').execute(), /it failed/);
    assert.deepEqual(await client.pipeline().execute(), []);
  });
});
