// Makes the call that each line of its input asks for, for tests that disturb one call at a time.
//
// Usage: calls.js HOST:PORT,HOST:PORT,…. What it reads and prints is in clients/tests/soaks.py.

import { createInterface } from 'node:readline';

import { Client, NotAppliedError, OutcomeUnknownError, RedanError } from '../src/index.js';
import { options } from './environment.js';

const client = new Client(process.argv[2] ?? '', options);

/** Make a call, and return the result or the error of each of its commands. */
async function resultsOf(line: string): Promise<unknown[]> {
  const rest = line.slice(line.indexOf(' ') + 1);
  if (line.startsWith('increment ')) return [await client.increment(rest).catch((error: unknown) => error)];
  const pipeline = client.pipeline();
  for (const command of rest.split(';')) pipeline.command(...command.split(' '));
  return pipeline.execute({ throwErrors: false });
}

/** Return a result as it is printed. */
function wordFor(result: unknown): string {
  if (result instanceof OutcomeUnknownError) return `unknown:${result.reason}`;
  if (result instanceof NotAppliedError) return `not_applied:${result.reason}`;
  return result instanceof RedanError ? `rejected:${result.reason}` : String(result);
}

for await (const line of createInterface({ input: process.stdin })) {
  console.log((await resultsOf(line)).map(wordFor).join(' '));
}
await client.close();
