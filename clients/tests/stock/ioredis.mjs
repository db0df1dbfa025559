// Stores a key through ioredis and reads it back. Its variables and its lines are those of clients/tests/soaks.py.
//
// Usage: ioredis.mjs HOST:PORT SECONDS NAME. NODE_PATH names the folder that has ioredis.

import { readFileSync } from 'node:fs';
import { createRequire } from 'node:module';

const Redis = createRequire(import.meta.url)('ioredis');
const { env } = process;
const [address, , name] = process.argv.slice(2);
const [ca, cert, key] = [env.REDAN_CACERT, env.REDAN_CERT, env.REDAN_KEY].map((path) => path && readFileSync(path));
const client = new Redis(address, {
  username: env.REDAN_USER,
  password: env.REDAN_PASSWORD,
  tls: ca && { ca, cert, key, servername: env.REDAN_SERVER_NAME },
  retryStrategy: null,
});
const fail = (error) => console.log('failed', error.message.replaceAll('\n', ' '));
client.on('error', fail);
try {
  await client.set(`${name}:1`, 1);
  console.log('set', `${name}:${await client.get(`${name}:1`)}`);
} catch (error) {
  fail(error);
}
client.disconnect();
