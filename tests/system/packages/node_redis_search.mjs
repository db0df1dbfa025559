// The JSON and search calls of node-redis. The third argument is the version of RESP.
import assert from 'node:assert/strict';
import { createRequire } from 'node:module';
import { saveAndFind, url } from './searching.mjs';

const { createClient } = createRequire(`${process.env.PACKAGES}/`)('redis');
const RESP = Number(process.argv[4]);
const name = `resp${RESP}`;
const [paul, eden] = [`${name}:paul`, `${name}:eden`];
const client = await createClient({ url, RESP }).connect();
const ages = async (query) => (await client.ft.search(name, query, { SORTBY: 'age' })).documents.map((row) => row.value.age);

await client.ft.create(name, {
  '$.name': { type: 'TEXT', AS: 'name' },
  '$.age': { type: 'NUMERIC', AS: 'age' },
  '$.cities[*]': { type: 'TAG', AS: 'city' },
}, { ON: 'JSON', PREFIX: `${name}:` });
await client.json.set(paul, '$', { name: 'Paul John', age: 42, cities: ['London'] });
assert.deepEqual(await client.json.numIncrBy(paul, '$.age', 1), [43]);
assert.deepEqual(await client.json.arrAppend(paul, '$.cities', 'Tel Aviv'), [2]);
await client.multi().json.set(eden, '$', { name: 'Eden' }).json.merge(eden, '$', { age: 29 }).exec();
assert.equal(Number((await client.ft.info(name)).num_docs), 2);

await saveAndFind(name, (age) => client.json.set(`${name}:${age}`, '$', { age }), (age) => ages(`@age:[${age} ${age}]`));

assert.deepEqual(await client.json.get(eden), { name: 'Eden', age: 29 });
assert.deepEqual(await client.json.mGet([paul, eden, 'missing'], '$.age'), [[43], [29], null]);
assert.deepEqual(await ages('paul | eden'), [29, 43]);
assert.deepEqual(await ages('@city:{Tel Aviv} @age:[40 50]'), [43]);
assert.equal(await client.json.del(paul, { path: '$.cities[1]' }), 1);
assert.deepEqual(await ages('@city:{Tel Aviv}'), []);
await client.ft.dropIndex(name, { DD: true });
assert.deepEqual(await client.keys(`${name}:*`), []);
await client.close();
