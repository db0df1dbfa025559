// TLS for the connections of a client. The certificate of a node is always verified.

import { type ChannelCredentials, type ChannelOptions, credentials } from '@grpc/grpc-js';
import { isIP } from 'node:net';
import { checkServerIdentity, createSecureContext, type SecureContextOptions } from 'node:tls';

/** TLS options, as for `tls.connect`. `ca`, `cert` and `key` are the contents of PEM files, not their paths. */
export interface TlsOptions extends SecureContextOptions {
  /** The name that the certificates of all nodes must have; by default the host of each address. */
  servername?: string | undefined;
}

/** Returns what the channel to an address is made with. */
export type Transport = (address: string) => { credentials: ChannelCredentials; options: ChannelOptions };

/** Return plain text or TLS; throw for certificates that cannot be used. */
export function transportOf(tls: TlsOptions | boolean = false): Transport {
  if (!tls) return () => ({ credentials: credentials.createInsecure(), options: {} });
  const { servername, ...context }: TlsOptions = tls === true ? {} : tls;
  // Node accepts both mistakes, and every handshake then fails with a message that points elsewhere.
  if (context.ca !== undefined && !String(context.ca).includes('CERTIFICATE-----')) {
    throw new RangeError('tls.ca holds no certificate: it takes the content of a PEM file, not its path');
  }
  if ((context.cert === undefined) !== (context.key === undefined)) {
    throw new RangeError('tls.cert and tls.key must be given together');
  }
  const secureContext = createSecureContext(context);
  return (address) => {
    const name = servername || address.slice(0, address.lastIndexOf(':')).replace(/^\[|\]$/g, '');
    return {
      credentials: credentials.createFromSecureContext(secureContext, {
        checkServerIdentity: (_sent, certificate) => checkServerIdentity(name, certificate),
      }),
      // grpc-js always sends a server name, and RFC 6066 forbids an IP address there. Node refuses one.
      options: { 'grpc.ssl_target_name_override': isIP(name) ? 'ip.invalid' : name },
    };
  };
}
