// A member of a group on a Subscribe stream. It reconnects when the stream breaks or falls silent, and keeps
// the records that it is working on. docs/reference/streams.md describes the protocol.
'use strict';

const { randomUUID } = require('crypto');
const { setTimeout: sleep } = require('timers/promises');
const { status } = require('@grpc/grpc-js');
const { retriable } = require('./connect');

const MAX_ATTEMPTS = 30;
const CONCURRENCY = 4;
// Until its welcome, a broker sends a heartbeat each second.
const FIRST_HEARTBEAT_MS = 1000;

const partitionOf = ({ topic, partition }) => `${topic}/${partition}`;
const placeOf = (record) => `${partitionOf(record)}/${record.offset}`;

class Member {
  #start;
  #handle;
  #held = new Map(); // The records whose outcomes the brokers have not confirmed, by place.
  #slots = new Map(); // The current stream's number for each partition.
  #stream;
  #heartbeatMs;
  #heartbeats;
  #settles = 0;
  #attempts = 0;
  #stopping = false;
  #left = false;

  // The group is ordered by key, so the records that a member holds may run at once.
  constructor(group, definition, handle) {
    this.#start = { group, protocol: 2, member_id: randomUUID(), concurrency: CONCURRENCY };
    this.#start.definition = { ...definition, ordering: 'ORDERING_KEY' };
    this.#handle = handle;
  }

  // Works until stop() has taken effect. `connect` returns a stub with a new connection to the next broker.
  async run(connect) {
    for (;;) {
      const bus = connect();
      try {
        return await this.#follow(bus.Subscribe());
      } catch (error) {
        // An error without a status code is a bug in this program, which no new connection cures.
        if (!(error.code in status) || !retriable(error) || ++this.#attempts === MAX_ATTEMPTS) throw error;
        console.error('reconnecting:', error.message);
      } finally {
        bus.close();
      }
      await sleep(this.#attempts * 100);
    }
  }

  // Asks for no more records, and leaves the group when the outcomes of the others are stored.
  stop() {
    this.#stopping = true;
    this.#send();
  }

  async #follow(stream) {
    this.#stream = stream;
    this.#left = false;
    this.#heartbeatMs = FIRST_HEARTBEAT_MS;
    const credits = this.#stopping ? 0 : Math.max(0, CONCURRENCY - this.#held.size);
    stream.write({ start: { ...this.#start, credits, holding: this.#holding() } });
    // A frozen broker closes no connection, so only its silence shows that it is gone.
    const watch = () => setTimeout(() => stream.cancel(), this.#heartbeatMs + 2000);
    let watchdog = watch();
    try {
      for await (const message of stream) {
        this.#receive(message);
        this.#send();
        clearTimeout(watchdog);
        watchdog = watch();
      }
      if (!this.#left) throw Object.assign(new Error('the stream ended'), { code: status.UNAVAILABLE });
    } finally {
      clearTimeout(watchdog);
      clearInterval(this.#heartbeats);
      this.#slots.clear();
      this.#stream = undefined;
    }
  }

  #receive({ welcome, assignment, delivery, settled, notice }) {
    if (welcome) {
      this.#start.welcomed = true;
      this.#attempts = 0;
      this.#beatEvery(welcome.heartbeat_ms);
      this.#keep(new Set(welcome.kept.flatMap(placesOf)));
    } else if (assignment) {
      this.#beatEvery(assignment.heartbeat_ms);
      for (const each of assignment.partitions) this.#slots.set(partitionOf(each), each.slot);
    } else if (delivery) {
      if (delivery.settled) this.#confirm(delivery.settled);
      if (!this.#left) for (const record of delivery.records) this.#work({ record, lease: delivery.lease });
    } else if (settled) {
      this.#confirm(settled);
    } else if (notice) {
      console.error('the broker warns:', notice.text);
    }
  }

  // Heartbeats keep the leases of all records, however long their handlers take.
  #beatEvery(milliseconds) {
    this.#heartbeatMs = milliseconds;
    clearInterval(this.#heartbeats);
    this.#stream.write({ heartbeat: {} });
    this.#heartbeats = setInterval(() => this.#stream.write({ heartbeat: {} }), milliseconds);
  }

  // Forgets the records that did not survive the reconnect. The others are settled again, with the lease 0.
  #keep(kept) {
    for (const [place, held] of this.#held) {
      if (kept.has(place)) Object.assign(held, { lease: 0, number: undefined });
      else this.#forget(place);
    }
  }

  async #work(held) {
    this.#forget(placeOf(held.record)); // A new delivery replaces an old copy.
    this.#held.set(placeOf(held.record), held);
    try {
      await this.#handle(held.record);
    } catch (error) {
      held.error = String(error);
    }
    held.done = true;
    this.#send();
  }

  // Sends the outcomes that this stream has not carried yet, and `leave` when nothing is left to do.
  #send() {
    for (const held of this.#held.values()) {
      const { record, lease, error } = held;
      const slot = this.#slots.get(partitionOf(record));
      if (!held.done || held.number || slot === undefined) continue;
      held.number = ++this.#settles;
      const outcome =
        error === undefined
          ? { acks: [{ slot, lease, base: record.offset, runs: [0, 1] }] }
          : { nacks: [{ slot, lease, offset: record.offset, error }] };
      this.#stream.write({ settle: { number: held.number, ...outcome } });
    }
    if (this.#stopping && this.#stream && !this.#held.size && !this.#left) {
      this.#left = true;
      this.#stream.write({ leave: {} });
    }
  }

  #confirm({ number, also, refusals }) {
    for (const { error } of refusals) console.error('refused:', error.message);
    for (const [place, held] of this.#held) {
      if (held.number === number || also.includes(held.number)) this.#forget(place);
    }
  }

  #forget(place) {
    if (this.#held.delete(place) && !this.#stopping) this.#stream.write({ credit: { records: 1 } });
  }

  // Lists the held records of each partition as runs: so many offsets to skip, then one to include.
  // `attempts` tells the broker which delivery of each record this member holds.
  #holding() {
    const partitions = new Map();
    const records = [...this.#held.values()].map((held) => held.record).sort((a, b) => a.offset - b.offset);
    for (const { topic, partition, offset, attempts } of records) {
      const name = partitionOf({ topic, partition });
      const entry = partitions.get(name) ?? { topic, partition, base: offset, runs: [], attempts: [], next: offset };
      entry.runs.push(offset - entry.next, 1);
      entry.attempts.push(attempts);
      entry.next = offset + 1;
      partitions.set(name, entry);
    }
    return [...partitions.values()];
  }
}

// Returns the places of the records that a Holding lists.
function placesOf({ topic, partition, base, runs }) {
  const places = [];
  for (let at = 0, offset = base; at < runs.length; at += 2) {
    offset += runs[at];
    for (const end = offset + runs[at + 1]; offset < end; offset++) {
      places.push(placeOf({ topic, partition, offset }));
    }
  }
  return places;
}

module.exports = { Member };
