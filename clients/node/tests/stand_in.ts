// A server that answers as a test tells it: the other side of the client, for what no real node does on demand.

import { Metadata, Server, ServerCredentials, status } from '@grpc/grpc-js';
import { after } from 'node:test';

import { ClusterService, KVService } from '../src/index.js';
import { errorInfoType, ShardService, statusType } from '../src/protos.js';

/** What ends a call. */
export interface Refusal {
  code: status;
  details: string;
  metadata: Metadata;
}

export function refusal(code: status, reason = '', outcome = '', more: Record<string, string> = {}): Refusal {
  const metadata = new Metadata();
  if (reason !== '') {
    const value = errorInfoType.serialize({ reason, domain: 'redan', metadata: { outcome, prefix: 'ERR', ...more } });
    const details = [{ typeUrl: 'type.googleapis.com/google.rpc.ErrorInfo', value }];
    metadata.set('grpc-status-details-bin', statusType.serialize({ code, message: reason, details }));
  }
  return { code, details: `because of ${reason}`, metadata };
}

export const noLeader = refusal(status.UNAVAILABLE, 'NO_LEADER', 'not_applied');
export const overloaded = refusal(status.RESOURCE_EXHAUSTED, 'OVERLOADED', 'not_applied');
export const outOfMemory = refusal(status.RESOURCE_EXHAUSTED, 'OUT_OF_MEMORY', 'not_applied');
export const lost = refusal(status.ABORTED, 'LEADERSHIP_LOST', 'unknown');
export const wrongType = refusal(status.FAILED_PRECONDITION, 'WRONG_TYPE', 'rejected');
export const wrongPassword = refusal(status.UNAUTHENTICATED, 'WRONG_PASSWORD', 'rejected');
export const connectionLost = refusal(status.UNAVAILABLE);

/** The node never answers this request. */
export const silence = {};

export class Node {
  address = '';
  /** Requests of KVService, in order. */
  asked: any[] = [];
  authorization: unknown[] = [];
  /** The cluster that each of these requests named. */
  clusterIds: unknown[] = [];
  /** Responses, refusals, or null in a stream: its end; the last stays. Of a watch or a stream of keys each is a list of them;
   * without an end in it the stream stays open. */
  answers: any[] = [];
  statusCalls = 0;
  /** The cluster ids that ListShards returns. */
  shardIds: string[] = [];
  status: () => object = () => leading([this], this);

  answer(request: any, metadata: Metadata): any {
    this.asked.push(request);
    this.authorization.push(metadata.get('authorization')[0]);
    this.clusterIds.push(metadata.get('redan-cluster-id')[0]);
    const answer = this.answers.length > 1 ? this.answers.shift() : this.answers[0];
    return typeof answer === 'function' ? answer(request) : answer;
  }
}

/** Return what the first of some nodes says of a cluster that one of them leads. */
export function leading(nodes: Node[], leader: Node, clusterId = 'ours'): object {
  const members = nodes.map((node) => ({ name: node.address, grpcAddress: node.address, leader: node === leader }));
  return { clusterId, node: nodes[0]?.address, leader: leader.address, term: '1', members };
}

/** On one connection. A real node allows 1,000; fewer make the tests cheaper. */
export const STREAMS_MAX = 501;

/** Serve a stand-in on a port that the kernel chooses, until the tests of the file are over. */
export async function serve(): Promise<Node> {
  const node = new Node();
  const server = new Server({ 'grpc.max_concurrent_streams': STREAMS_MAX });
  const unary = (call: any, callback: any): void => {
    const answer = node.answer(call.request, call.metadata);
    if (answer === silence) return;
    if ('details' in answer) callback(answer);
    else callback(null, answer);
  };
  const pipeline = (call: any): void => {
    let isOver = false;
    call.on('data', (request: any) => {
      if (isOver) return;
      const answer = node.answer(request, call.metadata);
      if (answer === silence) {
        isOver = true;
      } else if (answer === null) {
        isOver = true;
        call.end();
      } else if ('details' in answer) {
        isOver = true;
        call.emit('error', answer);
      } else {
        call.write({ batchId: request.batchId, ...answer });
      }
    });
    call.on('end', () => isOver || call.end());
    call.on('error', () => undefined);
  };
  const stream = (call: any): void => {
    for (const answer of node.answer(call.request, call.metadata)) {
      if (answer === null) call.end();
      else if ('details' in answer) call.emit('error', answer);
      else call.write(answer);
    }
  };
  const streams = ['Pipeline', 'ScanStream', 'Watch'];
  const names = Object.keys(KVService.service).filter((name) => !streams.includes(name));
  server.addService(KVService.service, {
    ...Object.fromEntries(names.map((name) => [name, unary])),
    Pipeline: pipeline,
    ScanStream: stream,
    Watch: stream,
  } as never);
  server.addService(ClusterService.service, {
    ...Object.fromEntries(Object.keys(ClusterService.service).map((name) => [name, unary])),
    Status: (_call: any, callback: any) => {
      node.statusCalls += 1;
      const answer = node.status();
      if ('details' in answer) callback(answer);
      else if (answer !== silence) callback(null, answer);
    },
  } as never);
  server.addService(ShardService.service, {
    ListShards: (_call: any, callback: any) => {
      callback(null, { shards: node.shardIds.map((clusterId) => ({ clusterId })) });
    },
  } as never);
  await new Promise<void>((resolve, reject) => {
    server.bindAsync('127.0.0.1:0', ServerCredentials.createInsecure(), (error, port) => {
      node.address = `127.0.0.1:${port}`;
      if (error) reject(error);
      else resolve();
    });
  });
  after(() => server.forceShutdown());
  return node;
}
