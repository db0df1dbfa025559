// All keys as one stream. A stream that breaks resumes at any node after its last response, and the time limit of a
// call counts from such a break. The stream has no deadline: a node may be silent for long where few keys match, and
// the connection notices a dead one.

import type { ClientReadableStream, ServiceError } from '@grpc/grpc-js';

import type { Bounds, Connections } from './connections.js';
import { errorOfCall, OutcomeUnknownError, RedanError } from './errors.js';
import type { ScanEntry__Output } from './generated/redan/kv/v1/ScanEntry.js';
import type { ScanStreamRequest } from './generated/redan/kv/v1/ScanStreamRequest.js';
import type { ScanStreamResponse__Output } from './generated/redan/kv/v1/ScanStreamResponse.js';
import type { Attempts } from './policy.js';
import type { Connection } from './pool.js';

/** Yield what a request finds. */
export async function* streamed(
  connections: Connections,
  request: ScanStreamRequest,
  bounds: Bounds,
): AsyncGenerator<ScanEntry__Output> {
  const { signal } = bounds;
  let attempts: Attempts | undefined;
  let pageToken = '';
  for (;;) {
    const address = await connections.find(attempts ?? connections.attempts(true, 0, bounds));
    let connection: Connection | undefined;
    let stream: ClientReadableStream<ScanStreamResponse__Output> | undefined;
    const cancel = (): void => stream?.cancel();
    signal?.addEventListener('abort', cancel);
    let error: RedanError = new OutcomeUnknownError('the stream of keys ended early', 'UNAVAILABLE');
    try {
      connection = await connections.connect(address, true, attempts ?? connections.attempts(true, 0, bounds));
      signal?.throwIfAborted();
      stream = connection.stubs.kv.scanStream({ ...request, pageToken }, connection.metadata(connections.metadata));
      stream.on('error', () => undefined); // the iterator tells of it, unless it has ended
      for await (const response of stream as AsyncIterable<ScanStreamResponse__Output>) {
        attempts = undefined;
        yield* response.entries;
        pageToken = response.nextPageToken;
        if (pageToken === '') return;
      }
    } catch (failure) {
      signal?.throwIfAborted();
      error = failure instanceof RedanError ? failure : errorOfCall(failure as ServiceError);
    } finally {
      signal?.removeEventListener('abort', cancel);
      cancel();
      connection?.release();
    }
    signal?.throwIfAborted();
    attempts ??= connections.attempts(true, 0, bounds);
    await connections.pause(attempts, address, error, true);
  }
}
