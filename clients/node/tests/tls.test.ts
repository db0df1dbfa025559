// TLS settings that cannot be used. clients/tests/test_tls.py has the tests against real nodes.

import assert from 'node:assert/strict';
import { test } from 'node:test';

import { Client } from '../src/index.js';

test('invalid certificates are rejected when the client is created', () => {
  assert.throws(() => new Client('127.0.0.1', { tls: { ca: 'ca.pem' } }), /not its path/);
  assert.throws(() => new Client('127.0.0.1', { tls: { cert: 'app.pem' } }), /given together/);
  assert.throws(() => new Client('127.0.0.1', { tls: { cert: 'app.pem', key: 'app.key' } }), /PEM/);
});
