import { readFileSync } from 'node:fs';
import { readFile } from 'node:fs/promises';
import { isIP } from 'node:net';
import { checkServerIdentity } from 'node:tls';
import * as grpc from '@grpc/grpc-js';
import { loadSync, type MessageTypeDefinition } from '@grpc/proto-loader';
import type { ProtoGrpcType } from './generated/bus.ts';
import type { EventBusClient } from './generated/holdfast/v1/EventBus.ts';

// These options must match those of the script "generate" in package.json.
const proto = loadSync(['holdfast/v1/bus.proto', 'google/rpc/status.proto', 'google/rpc/error_details.proto'], {
  includeDirs: [`${import.meta.dirname}/../../../proto`],
  longs: Number,
  enums: String,
  defaults: true,
});
const { EventBus } = (grpc.loadPackageDefinition(proto) as unknown as ProtoGrpcType).holdfast.v1;

type Detail = { type_url: string; value: Buffer };
const Status = proto['google.rpc.Status'] as MessageTypeDefinition<object, { details: Detail[] }>;
const ErrorInfo = proto['google.rpc.ErrorInfo'] as MessageTypeDefinition<object, { domain: string }>;

/** Returns false only for an error that has Holdfast's ErrorInfo and no RetryInfo. */
export function retriable(error: grpc.ServiceError): boolean {
  const trailers = (error.metadata?.get('grpc-status-details-bin') ?? []) as Buffer[];
  const details = trailers.flatMap((it) => Status.deserialize(it).details);
  const all = (type: string) => details.filter((it) => it.type_url.endsWith(`/google.rpc.${type}`));
  const fromBroker = all('ErrorInfo').some((it) => ErrorInfo.deserialize(it.value).domain === 'holdfast');
  return !fromBroker || all('RetryInfo').length > 0;
}

/** Keeps a channel to one broker at a time. */
export class Connection {
  readonly #addresses: string[];
  readonly #credentials: (verify?: grpc.VerifyOptions) => grpc.ChannelCredentials;
  #stub?: EventBusClient;
  #opened = 0;

  /** Reads HOLDFAST_ENDPOINTS and, for TLS with a token, HOLDFAST_CA and HOLDFAST_TOKEN_FILE. */
  constructor({ HOLDFAST_ENDPOINTS = '', HOLDFAST_CA, HOLDFAST_TOKEN_FILE = '' } = process.env) {
    if (HOLDFAST_CA && !HOLDFAST_TOKEN_FILE) {
      throw new Error('HOLDFAST_CA is set, so set HOLDFAST_TOKEN_FILE too');
    }
    this.#addresses = HOLDFAST_ENDPOINTS.split(',');
    const ca = HOLDFAST_CA && readFileSync(HOLDFAST_CA);
    this.#credentials = ca
      ? (verify) => grpc.credentials.createSsl(ca, null, null, verify).compose(tokenFile(HOLDFAST_TOKEN_FILE))
      : grpc.credentials.createInsecure;
  }

  /** Returns the current stub. If that is the failed one, opens a new channel to the next address. */
  stub(failed?: EventBusClient): EventBusClient {
    if (!this.#stub || this.#stub === failed) {
      failed?.close();
      const address = this.#addresses[this.#opened++ % this.#addresses.length].trim();
      const { options, verify } = serverName(address);
      this.#stub = new EventBus(address, this.#credentials(verify), {
        ...options,
        'grpc.use_local_subchannel_pool': 1, // Otherwise the new channel can reuse the old connection.
        'grpc.max_receive_message_length': 64 << 20,
      });
    }
    return this.#stub;
  }
}

/**
 * grpc-js sends the host as the TLS server name, but Node.js refuses an IP address there.
 * So this sends a placeholder in that case, and checks the certificate against the address.
 */
function serverName(address: string): { options?: grpc.ChannelOptions; verify?: grpc.VerifyOptions } {
  const host = address.replace(/^\[|\]?:\d+$/g, '');
  if (!isIP(host)) return {};
  return {
    options: { 'grpc.ssl_target_name_override': 'holdfast.invalid' },
    verify: { checkServerIdentity: (_, certificate) => checkServerIdentity(host, certificate) },
  };
}

/** Reads the token for each call, so that a renewed token takes effect at once. */
function tokenFile(file: string): grpc.CallCredentials {
  return grpc.credentials.createFromMetadataGenerator((_, done) => {
    readFile(file, 'utf8')
      .then((token) => grpc.Metadata.fromHttp2Headers({ authorization: `Bearer ${token.trim()}` }))
      .then((metadata) => done(null, metadata), done);
  });
}
