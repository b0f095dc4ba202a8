// Holdfast from Node.js, made from the .proto files alone.
//
//   node holdfast.js ADDRESS TOPIC GROUP COUNT
//
// Publishes COUNT records, consumes them in a group with acknowledgements, and
// as a member of a defined group with retries, replays them, and prints one JSON
// line with what it saw.
'use strict';

const path = require('path');
const grpc = require('@grpc/grpc-js');
const protoLoader = require('@grpc/proto-loader');
const { connect, inTurn, keepalives } = require('./connect');
const { Member } = require('./member');

const protos = path.join(__dirname, '..', '..', 'proto');
const definition = protoLoader.loadSync(
  ['bus', 'topics', 'cluster'].map((name) => `holdfast/v1/${name}.proto`),
  { includeDirs: [protos], keepCase: true, longs: Number, enums: String, defaults: true, oneofs: true },
);
const { EventBus, Topics, Cluster } = grpc.loadPackageDefinition(definition).holdfast.v1;

const deadline = () => ({ deadline: Date.now() + 20000 });

function call(client, method, request) {
  return new Promise((resolve, reject) => {
    client[method](request, deadline(), (error, answer) => (error ? reject(error) : resolve(answer)));
  });
}

async function publish(bus, topic, count) {
  const acks = [];
  for (let i = 0; i < count; i += 1) {
    const record = {
      key: Buffer.from(`key-${i % 5}`),
      value: Buffer.from(`node-${i}`),
      headers: [{ name: 'origin', value: Buffer.from('node') }],
    };
    const answer = await call(bus, 'Publish', { topic, records: [record] });
    acks.push(answer.positions[0]);
  }
  return acks;
}

// Takes COUNT records, acknowledges each, and waits until the broker says the
// acknowledgements are durable.
function consume(bus, topic, group, count) {
  return new Promise((resolve, reject) => {
    const stream = bus.Subscribe(deadline());
    const values = [];
    const committed = new Map();
    let finished = false;
    stream.on('error', (error) => (finished ? undefined : reject(error)));
    stream.on('data', (message) => {
      if (message.kind === 'delivery') {
        for (const record of message.delivery.records) {
          values.push(record.value.toString());
          const range = {
            topic,
            partition: record.partition,
            first_offset: record.offset,
            last_offset: record.offset,
          };
          stream.write({ ack: { ranges: [range] } });
          stream.write({ credit: { records: 1 } });
        }
      } else if (message.kind === 'committed') {
        for (const { partition, offset } of message.committed.offsets) committed.set(partition, offset);
        const total = [...committed.values()].reduce((sum, offset) => sum + offset, 0);
        if (total >= count) {
          finished = true;
          stream.end();
          stream.cancel();
          resolve({ values, committed: total });
        }
      } else if (message.kind === 'ack_refused') {
        reject(new Error(message.ack_refused.error.message));
      }
    });
    stream.write({ start: { group, topics: [topic], credits: 3 } });
  });
}

// The same as a member of a defined group: the broker keeps the order of each key, and brings back
// what failed. The first try of every record fails here, to show it.
async function work(address, topic, group, count) {
  const done = new Set();
  let retried = 0;
  const definition = { topics: [topic], retry: { initial_ms: 20, max_ms: 100 } };
  const member = new Member(group, definition, (record) => {
    if (record.attempts === 0) {
      retried += 1;
      throw new Error('not yet');
    }
    done.add(record.value.toString());
    if (done.size === count) member.stop();
  });
  await member.run(inTurn(EventBus, address));
  return { done: [...done], retried };
}

// A redrive appends a copy whose headers name the original. Keep the copy only if the original is gone.
function withoutRepeats(records, topic) {
  const stored = new Set(records.map((record) => `${topic}/${record.partition ?? 0}/${record.offset ?? 0}`));
  return records.filter((record) => {
    const header = (name) => record.headers?.find((each) => each.name === `holdfast-${name}`)?.value.toString();
    const original = ['topic', 'partition', 'offset'].map((part) => header(`redrive-${part}`)).join('/');
    return header('dead-topic') !== undefined || !stored.has(original);
  });
}

function replay(bus, topic) {
  return new Promise((resolve, reject) => {
    const records = [];
    const stream = bus.Replay({ topic, start: { earliest: true }, linearizable: true }, deadline());
    stream.on('error', reject);
    stream.on('data', (message) => records.push(...message.records));
    stream.on('end', () => resolve(withoutRepeats(records, topic)));
  });
}

async function main([address, topic, group, count]) {
  const [bus, topics, cluster] = [EventBus, Topics, Cluster].map((Service) => connect(Service, address, keepalives));
  await call(topics, 'CreateTopic', { name: topic, partitions: 3, if_not_exists: true });
  const acks = await publish(bus, topic, Number(count));
  const consumed = await consume(bus, topic, group, Number(count));
  const worked = await work(address, topic, `${group}.${topic}`, Number(count));
  const replayed = await replay(bus, topic);
  const status = await call(cluster, 'GetStatus', {});
  let refusal;
  try {
    await call(bus, 'Publish', { topic: 'no-such-topic', records: [{ value: Buffer.from('x') }] });
  } catch (error) {
    refusal = grpc.status[error.code];
  }
  console.log(JSON.stringify({
    acks: acks.length,
    consumed: consumed.values.sort(),
    committed: consumed.committed,
    worked: worked.done.sort(),
    retried: worked.retried,
    replayed: replayed.map((record) => record.value.toString()).sort(),
    headers: replayed.every((record) => record.headers[0].value.toString() === 'node'),
    refusal,
    node: status.node_id,
  }));
  [bus, topics, cluster].forEach((client) => client.close());
}

main(process.argv.slice(2)).catch((error) => {
  console.error(String(error));
  process.exit(1);
});
