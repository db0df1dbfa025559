// TLS for the connections of a client. The certificate of a node is always verified.

import { type ChannelCredentials, type ChannelOptions, credentials } from '@grpc/grpc-js';
import { createSecureContext, type SecureContextOptions } from 'node:tls';

/** As `tls.connect` takes them: `ca`, `cert` and `key` are the content of PEM files. */
export interface TlsOptions extends SecureContextOptions {
  /** The name that the certificates of all nodes must have; by default the host of each address. */
  servername?: string | undefined;
}

export interface Transport {
  credentials: ChannelCredentials;
  options: ChannelOptions;
}

/** Return what channels are made with; throw for certificates that cannot be used. */
export function transportOf(tls: TlsOptions | boolean = false): Transport {
  if (!tls) return { credentials: credentials.createInsecure(), options: {} };
  const { servername, ...context }: TlsOptions = tls === true ? {} : tls;
  // Node accepts both mistakes, and every handshake then fails with a message that points elsewhere.
  if (context.ca !== undefined && !String(context.ca).includes('CERTIFICATE-----')) {
    throw new RangeError('tls.ca holds no certificate: it takes the content of a PEM file, not its path');
  }
  if ((context.cert === undefined) !== (context.key === undefined)) {
    throw new RangeError('tls.cert and tls.key are given together, or not at all');
  }
  return {
    credentials: credentials.createFromSecureContext(createSecureContext(context)),
    options: servername ? { 'grpc.ssl_target_name_override': servername } : {},
  };
}
