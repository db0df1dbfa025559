// Reads the variables that tell test programs how to connect: see clients/tests/soaks.py.

import { readFileSync } from 'node:fs';

const [ca, cert, key] = ['REDAN_CACERT', 'REDAN_CERT', 'REDAN_KEY'].map((name) => {
  const path = process.env[name];
  return path ? readFileSync(path) : undefined;
});

export const options = {
  user: process.env['REDAN_USER'],
  password: process.env['REDAN_PASSWORD'],
  tls: ca && { ca, cert, key, servername: process.env['REDAN_SERVER_NAME'] },
  timeout: Number(process.env['REDAN_TIMEOUT'] ?? 100) * 1000,
  attemptTimeout: Number(process.env['REDAN_ATTEMPT_TIMEOUT'] ?? 2) * 1000,
};
