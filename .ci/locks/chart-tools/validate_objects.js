// Validates objects of the Prometheus operator and of cert-manager against their schemas. Reads a JSON array of them
// from standard input, prints a line for every error, and exits with 1 if there is one.
// This file must be copied next to node_modules to run.
import { readFileSync } from 'node:fs';
import * as certificates from '@kubernetes-models/cert-manager/cert-manager.io/v1';
import * as monitoring from '@kubernetes-models/prometheus-operator/monitoring.coreos.com/v1';

const models = { 'cert-manager.io/v1': certificates, 'monitoring.coreos.com/v1': monitoring };
let errors = 0;
const complain = (object, text) => {
  errors += 1;
  console.log(`${object.kind}/${object.metadata?.name}: ${text}`);
};
for (const object of JSON.parse(readFileSync(0, 'utf8'))) {
  const model = models[object.apiVersion]?.[object.kind];
  if (model === undefined) {
    complain(object, `no schema for ${object.apiVersion}`);
    continue;
  }
  try {
    new model(object).validate();
  } catch (error) {
    complain(object, error.message);
  }
}
process.exit(errors ? 1 : 0);
