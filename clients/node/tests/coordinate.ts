// Watches, and takes a lock again and again, for tests that break nodes meanwhile.
//
// Usage: coordinate.js HOST:PORT,HOST:PORT,… SECONDS NAME. What it prints is in clients/tests/soaks.py.

import { writeSync } from 'node:fs';

import { Client } from '../src/index.js';
import { options } from './environment.js';

/** Print a line, and be sure that it is out. */
function print(...words: unknown[]): void {
  writeSync(1, `${words.join(' ').replaceAll('\n', ' ')}\n`);
}

const [addresses = '', seconds = '', name = 'node'] = process.argv.slice(2);
const client = new Client(addresses, options);

async function watch(): Promise<void> {
  const changes = client.watch({ prefix: `${name}:` });
  await changes.ready();
  print('watching');
  for await (const { key, value } of changes) print('event', key, value);
}

void watch().catch((error: unknown) => print('failed', error));
for (const ends = Date.now() + Number(seconds) * 1000; Date.now() < ends; ) {
  try {
    await client.withLock('soak', { ttl: 20_000 }, async ({ token }) => {
      const guarded = client.transaction().expectLock('soak', token);
      guarded.success.command('RPUSH', 'soak:tokens', token).increment(`${name}:counter`);
      const { succeeded, results } = await guarded.execute();
      print('lock', token, succeeded ? results[1] : 'lost');
    });
  } catch (error) {
    print('failed', error);
  }
}
await client.close();
