// Redis OM for Node. The third argument is HASH or JSON.
import assert from 'node:assert/strict';
import { createRequire } from 'node:module';
import { saveAndFind, url } from './searching.mjs';

const load = createRequire(`${process.env.PACKAGES}/redis-om-node/`);
const { EntityId, Repository, Schema } = load('redis-om');
const dataStructure = process.argv[4];
const client = await load('redis').createClient({ url }).connect();
const repository = (fields) => new Repository(new Schema(dataStructure, fields, { dataStructure }), client);
const albums = repository({
  title: { type: 'text' },
  year: { type: 'number', sortable: true },
  genres: { type: 'string[]' },
  sold: { type: 'boolean' },
  studio: { type: 'point' },
});
const where = (field) => albums.search().where(field);
const years = async (search) => (await search.sortAscending('year').return.all()).map((album) => album.year);

// The second call replaces the index of the older schema, and the third finds nothing to do.
await repository({ title: { type: 'text' } }).createIndex();
await albums.createIndex();
await albums.createIndex();
const studio = { longitude: -81.7, latitude: 41.5 };
const best = await albums.save({ title: 'The Butterflies', year: 99, genres: ['nu-metal', 'rock'], sold: true, studio });
for (let year = 0; year < 25; year++) await albums.save({ title: 'Live', year, genres: ['jazz'], sold: false });

await saveAndFind(dataStructure, (year) => albums.save({ year }), (year) => years(where('year').equals(year)));

assert.deepEqual(await albums.fetch(best[EntityId]), best);
assert.deepEqual(await where('title').matches('butterfly').return.all(), [best]);
assert.deepEqual(await years(where('genres').contains('nu-metal').or('year').lessThan(2)), [0, 1, 99]);
assert.deepEqual(await years(where('sold').false().and('year').not.between(1, 23)), [0, 24]);
assert.deepEqual(await years(where('studio').inRadius((circle) => circle.origin(-81.8, 41.5).radius(10).miles)), [99]);
const page = await where('sold').false().sortDescending('year').return.page(2, 3);
assert.deepEqual(page.map((album) => album.year), [22, 21, 20]);
assert.equal(await where('year').lessThan(100).return.count(), 26);
await albums.remove(await where('genres').contains('jazz').return.allIds());
assert.deepEqual(await years(where('year').lessThan(100)), [99]);
await client.quit();
