// Publishes the lines of its input, and consumes them in a group until it is told to stop.
//
// This file stands for your application. It follows the contract in docs/reference/conformance.md.
import { createInterface } from 'node:readline';
import { setTimeout as sleep } from 'node:timers/promises';
import { Bus, type Handler } from './bus.ts';
import { Connection } from './connection.ts';

/** Sleeps and fails as the value "ID:MILLISECONDS:FAILURES" says. */
const handle: Handler = async ({ value, attempts }, replay) => {
  if (replay) return console.log(`replayed ${value} ${replay}`);
  const [, milliseconds, failures] = value.toString().split(':').map(Number);
  console.log(`started ${value} ${attempts}`);
  await sleep(milliseconds);
  if (attempts < failures) throw new Error('not yet');
  console.log(`finished ${value}`);
};

const { TOPIC = '', GROUP = '' } = process.env;
const bus = new Bus(new Connection());
const stop = new AbortController();
for (const signal of ['SIGTERM', 'SIGINT']) process.once(signal, () => stop.abort());

/** Publishes each line "KEY VALUE". The values are unique, so they serve as ids. */
async function publishLines(): Promise<void> {
  for await (const line of createInterface({ input: process.stdin, signal: stop.signal })) {
    const [key, value] = line.split(' ');
    await bus.publish(TOPIC, value, { key: Buffer.from(key), value: Buffer.from(value) });
    console.log(`published ${value}`);
  }
}

await Promise.all([publishLines(), bus.consume(TOPIC, GROUP, handle, stop.signal)]);
