// How to reach brokers: in plain text or by TLS, with a token or a certificate. The variables are those of
// Holdfast's own client: HOLDFAST_CA, and HOLDFAST_TOKEN_FILE or HOLDFAST_CERT and HOLDFAST_KEY.
'use strict';

const fs = require('fs');
const { isIP } = require('net');
const path = require('path');
const { checkServerIdentity } = require('tls');
const grpc = require('@grpc/grpc-js');
const protoLoader = require('@grpc/proto-loader');

const { 'google.rpc.Status': Status, 'google.rpc.ErrorInfo': ErrorInfo } = protoLoader.loadSync(
  ['google/rpc/status.proto', 'google/rpc/error_details.proto'],
  { includeDirs: [path.join(__dirname, '..', '..', 'proto')], defaults: true },
);

// Returns false only for an error that has Holdfast's ErrorInfo and no RetryInfo.
function retriable(error) {
  const trailers = error.metadata?.get('grpc-status-details-bin') ?? [];
  const details = trailers.flatMap((it) => Status.deserialize(it).details);
  const all = (type) => details.filter((it) => it.type_url.endsWith(`/google.rpc.${type}`));
  const fromBroker = all('ErrorInfo').some((it) => ErrorInfo.deserialize(it.value).domain === 'holdfast');
  return !fromBroker || all('RetryInfo').length > 0;
}

function credentials(verify) {
  const { HOLDFAST_CA, HOLDFAST_CERT, HOLDFAST_KEY, HOLDFAST_TOKEN_FILE } = process.env;
  if (!HOLDFAST_CA) return grpc.credentials.createInsecure();
  const read = (file) => (file ? fs.readFileSync(file) : null);
  const tls = grpc.credentials.createSsl(read(HOLDFAST_CA), read(HOLDFAST_KEY), read(HOLDFAST_CERT), verify);
  if (!HOLDFAST_TOKEN_FILE) return tls;
  // Asked for each call, so that a token that is renewed in its file counts at once.
  const token = grpc.credentials.createFromMetadataGenerator((_, done) => {
    const metadata = new grpc.Metadata();
    metadata.set('authorization', `Bearer ${read(HOLDFAST_TOKEN_FILE).toString().trim()}`);
    done(null, metadata);
  });
  return grpc.credentials.combineChannelCredentials(tls, token);
}

// Returns a stub for one address, or for several IPv4 addresses with commas: gRPC uses the first that answers.
function connect(Service, addresses, options) {
  const hosts = addresses.split(',').map((address) => address.replace(/^\[|\]?:\d+$/g, ''));
  const target = hosts.length > 1 ? `ipv4:${addresses}` : addresses;
  if (!hosts.every(isIP)) return new Service(target, credentials(), options);
  // grpc-js sends the host as the TLS server name, but Node.js refuses an IP address there.
  // So send a placeholder, and check that the certificate has one of the addresses.
  const verify = {
    checkServerIdentity(_, certificate) {
      const errors = hosts.map((host) => checkServerIdentity(host, certificate));
      return errors.every(Boolean) ? errors[0] : undefined;
    },
  };
  return new Service(target, credentials(verify), { ...options, 'grpc.ssl_target_name_override': 'holdfast.invalid' });
}

// Returns a function that opens a new connection to the next of these addresses, also behind a load balancer.
function inTurn(Service, addresses) {
  const list = addresses.split(',');
  const options = { 'grpc.use_local_subchannel_pool': 1, 'grpc.max_receive_message_length': 64 << 20 };
  let opened = 0;
  return () => connect(Service, list[opened++ % list.length], options);
}

// Channel options that end a connection to a frozen broker after 15 seconds.
const keepalives = { 'grpc.keepalive_time_ms': 10000, 'grpc.keepalive_timeout_ms': 5000 };

// Channel options that have gRPC repeat Receive and Settle for about 20 seconds, which outlasts a change of leader.
const retries = {
  ...keepalives,
  'grpc.service_config': JSON.stringify({
    methodConfig: [{
      name: ['Receive', 'Settle'].map((method) => ({ service: 'holdfast.v1.EventBus', method })),
      timeout: '90s',
      retryPolicy: {
        maxAttempts: 5, initialBackoff: '0.5s', backoffMultiplier: 3, maxBackoff: '15s',
        retryableStatusCodes: [
          'UNAVAILABLE', 'ABORTED', 'RESOURCE_EXHAUSTED', 'DEADLINE_EXCEEDED', 'CANCELLED', 'UNKNOWN', 'INTERNAL',
        ],
      },
    }],
  }),
};

module.exports = { connect, inTurn, keepalives, retriable, retries };
