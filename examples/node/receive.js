// Works off a group by plain calls: no stream, no heartbeats, nothing to keep between two runs.
//
//   node receive.js ADDRESS[,ADDRESS…] TOPIC GROUP
//
// Prints the value of each record. A record whose first try fails comes again; here every first try does.
'use strict';

const { randomUUID } = require('crypto');
const path = require('path');
const { promisify } = require('util');
const grpc = require('@grpc/grpc-js');
const protoLoader = require('@grpc/proto-loader');
const { connect, retries } = require('./connect');

const proto = protoLoader.loadSync('holdfast/v1/bus.proto', {
  includeDirs: [path.join(__dirname, '..', '..', 'proto')], keepCase: true, longs: Number, enums: String, defaults: true,
});
const { EventBus } = grpc.loadPackageDefinition(proto).holdfast.v1;

function handle(record) {
  if (record.attempts === 0) throw new Error('not yet');
  console.log(record.value.toString());
}

// Returns an ack for each record that was handled, and a nack for each that failed.
function handleAll(records) {
  const outcomes = { acks: [], nacks: [] };
  for (const { record, token } of records) {
    try {
      handle(record);
      outcomes.acks.push(token);
    } catch (error) {
      outcomes.nacks.push({ token, error: error.message });
    }
  }
  return outcomes;
}

// Handles records until none comes within the request's wait. gRPC retries failed calls: see connect.js.
async function consume(bus, request) {
  const receive = promisify(bus.Receive.bind(bus));
  for (let settle = {}; ; ) {
    // Each call settles the records of the one before. A retry has the same id, and gets the records of the lost answer.
    const { records, settled } = await receive({ ...request, settle, request_id: randomUUID() });
    for (const { token, error } of settled.refused) console.error('not settled, and may come again:', error.reason, token);
    if (records.length === 0) return;
    settle = handleAll(records);
  }
}

async function main([addresses, topic, group]) {
  const bus = connect(EventBus, addresses, retries);
  // By key, what fails holds up nothing but later records of its key. The second try follows at once.
  const definition = { topics: [topic], ordering: 'ORDERING_KEY', retry: { initial_ms: 0 } };
  await consume(bus, { group, max_records: 100, wait_ms: 1000, definition });
  bus.close();
}

main(process.argv.slice(2)).catch((error) => {
  console.error(String(error));
  process.exit(1);
});
