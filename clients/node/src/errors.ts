// The errors of the client, sorted by what the caller may conclude.

import type { ServiceError } from '@grpc/grpc-js';
import { status } from '@grpc/grpc-js';

import type { CommandError__Output } from './generated/redan/kv/v1/CommandError.js';
import { errorInfoType, statusType } from './protos.js';

const DOMAIN = 'redan';
/** Status codes which mean, even without details, that a call was not applied and a retry would fail too. */
const REFUSED_BY_GRPC = new Set(['INVALID_ARGUMENT', 'UNIMPLEMENTED', 'PERMISSION_DENIED', 'NOT_FOUND']);
/** The messages of gRPC for a call that was never sent, because there was no connection. */
const NEVER_SENT = /^No connection established|^Channel closed before call started|Waiting for LB pick$/;
/** How gRPC describes a server that responds in another protocol. */
const NOT_GRPC = /^No connection established\. Last error: Protocol error/;
const WRONG_PORT = 'this is not the gRPC port of a node (7400 by default); it may be its Redis port or its admin port';

/** Base of all errors of the client. */
export class RedanError extends Error {
  /** Name of the gRPC status code, such as ABORTED. */
  readonly code: string;
  /** The reason, such as WRONG_TYPE; empty if the error is not from a node. */
  readonly reason: string;
  /** Further details from the node, such as `prefix`, the first word of the error that a Redis client would see. */
  readonly metadata: Readonly<Record<string, string>>;

  constructor(text: string, code = 'UNKNOWN', reason = '', metadata: Record<string, string> = {}) {
    super(text);
    this.name = new.target.name;
    this.code = code;
    this.reason = reason;
    this.metadata = metadata;
  }
}

/** The request is invalid, so a retry fails too. */
export class RequestError extends RedanError {}

/** The password is wrong or missing. */
export class AuthenticationError extends RequestError {}

/** The changes that a watch asks for are no longer retained: read the keys again, and start a new watch. */
export class CompactedError extends RequestError {}

/** The lease has expired or was revoked: its keys are deleted, and other clients may hold its locks. */
export class LeaseLostError extends RequestError {}

/** The request was not applied, and never will be. */
export class NotAppliedError extends RedanError {}

/** The wait for a lock timed out because another lease holds it. */
export class LockHeldError extends NotAppliedError {}

/** A write may have been applied, or may still be applied later. */
export class OutcomeUnknownError extends RedanError {}

type ErrorClass = new (text: string, code: string, reason: string, metadata: Record<string, string>) => RedanError;

function classOf(outcome: string | undefined, reason: string): ErrorClass {
  if (reason === 'COMPACTED') return CompactedError;
  if (reason === 'LEASE_NOT_FOUND') return LeaseLostError;
  return outcome === 'rejected' ? RequestError : outcome === 'not_applied' ? NotAppliedError : OutcomeUnknownError;
}

/** Convert the status of a call to an error; one that is not known to be harmless has an unknown outcome. */
export function errorOfCall(failure: ServiceError): RedanError {
  const code = status[failure.code] ?? 'UNKNOWN';
  const text = failure.details || code;
  const info = errorInfo(failure);
  if (info !== undefined) {
    let kind = classOf(info.metadata['outcome'], info.reason);
    if (code === 'UNAUTHENTICATED') kind = AuthenticationError;
    // ClusterService refuses without an outcome.
    else if (!('outcome' in info.metadata) && code === 'FAILED_PRECONDITION') kind = RequestError;
    return new kind(text, code, info.reason, info.metadata);
  }
  if (code === 'UNAUTHENTICATED') return new AuthenticationError(text, code);
  if (NOT_GRPC.test(text)) return new NotAppliedError(WRONG_PORT, code);
  if (NEVER_SENT.test(text)) return new NotAppliedError(text, code);
  return new (REFUSED_BY_GRPC.has(code) ? RequestError : OutcomeUnknownError)(text, code);
}

/** Return the outcome of one command of a pipeline. */
export function errorOfCommand(failed: CommandError__Output): RedanError {
  const outcome = failed.outcome.replace('OUTCOME_', '').toLowerCase();
  const metadata = { outcome, prefix: failed.prefix };
  return new (classOf(outcome, failed.reason))(failed.message, status[failed.code] ?? 'UNKNOWN', failed.reason, metadata);
}

function errorInfo(failure: ServiceError): { reason: string; metadata: Record<string, string> } | undefined {
  for (const encoded of failure.metadata?.get('grpc-status-details-bin') ?? []) {
    if (typeof encoded === 'string') continue;
    try {
      for (const detail of statusType.deserialize(encoded).details) {
        if (!detail.typeUrl.endsWith('/google.rpc.ErrorInfo')) continue;
        const info = errorInfoType.deserialize(detail.value);
        if (info.domain === DOMAIN) return { reason: info.reason, metadata: { ...info.metadata } };
      }
    } catch {
      // Malformed details are ignored.
    }
  }
  return undefined;
}
