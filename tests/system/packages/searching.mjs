// The rounds of searching.py, for the programs in JavaScript.
import assert from 'node:assert/strict';

export const url = `redis://${process.argv[2]}:${process.argv[3]}`;
const CALLERS = 4;

export async function saveAndFind(name, save, find) {
  const saved = [];
  let [next, isOver] = [1000, false];

  async function work() {
    const number = next++;
    try {
      await save(number);
    } catch (error) {
      if (error.message.startsWith('UNKNOWN')) return;
      throw error;
    }
    saved.push(number);
    assert.deepEqual(await find(number), [number]);
  }

  process.stdin.on('end', () => { isOver = true; }).resume();
  while (!isOver) {
    await Promise.all(Array.from({ length: CALLERS }, work));
    console.log('round');
  }
  for (const number of saved) assert.deepEqual(await find(number), [number]);
  console.log(`${name}: ${saved.length} acknowledged and found`);
}
