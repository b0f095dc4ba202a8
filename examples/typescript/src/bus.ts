import { randomUUID } from 'node:crypto';
import { setTimeout as sleep } from 'node:timers/promises';
import type { CallOptions, requestCallback, ServiceError } from '@grpc/grpc-js';
import { type Connection, retriable } from './connection.ts';
import type { EventBusClient } from './generated/holdfast/v1/EventBus.ts';
import type { FailedRecordInput } from './generated/holdfast/v1/FailedRecord.ts';
import type { GroupDefinitionInput } from './generated/holdfast/v1/GroupDefinition.ts';
import type { ReceiveResponse } from './generated/holdfast/v1/ReceiveResponse.ts';
import type { Record, RecordInput } from './generated/holdfast/v1/Record.ts';
import type { SettleRequestInput } from './generated/holdfast/v1/SettleRequest.ts';
import type { SettleResponse } from './generated/holdfast/v1/SettleResponse.ts';

/**
 * Handles one record. If it throws, the group retries the record.
 * `replay` names the record's named replay, and is empty for a live record.
 */
export type Handler = (record: Record, replay: string) => Promise<void>;
type Send<R> = (stub: EventBusClient, options: CallOptions, done: requestCallback<R>) => void;

export class Bus {
  readonly #connection: Connection;

  constructor(connection: Connection) {
    this.#connection = connection;
  }

  /** Stores a record once, however often it is sent with the same id. */
  async publish(topic: string, id: string, record: RecordInput): Promise<void> {
    const request = { topic, records: [record], idempotencyKeys: [Buffer.from(id)] };
    await this.call((stub, options, done) => stub.Publish(request, options, done));
  }

  /** Handles each key's records in order. When told to stop, finishes the records that have begun. */
  async consume(topic: string, group: string, handle: Handler, stop: AbortSignal): Promise<void> {
    let definition: GroupDefinitionInput | null = { topics: [topic], ordering: 'ORDERING_KEY' };
    let settle: SettleRequestInput = {};
    const options = { group, maxRecords: 16, waitMs: 1000, takesReplays: true };
    while (!stop.aborted) {
      // A retry has the same id, so it gets the records of a lost response.
      const request = { ...options, definition, settle, requestId: randomUUID() };
      const response = await this.call<ReceiveResponse>((stub, ...rest) => stub.Receive(request, ...rest));
      if (response.notice) console.error('the broker warns:', response.notice.text);
      logRefusals(response.settled);
      definition = null; // Only the first call may create the group, so a deleted group stays deleted.
      settle = await this.handleAll(response, handle); // The next call carries these outcomes.
    }
    await this.settle(settle);
  }

  /** Runs the records at once, because their keys differ, and extends their leases meanwhile. */
  private async handleAll({ records, ackTimeoutMs, replay }: ReceiveResponse, handle: Handler) {
    const running = new Set(records.map(({ token }) => token));
    const acks = new Set<string>();
    const nacks = new Set<FailedRecordInput>();
    // The outcomes so far go along, so that they do not wait for the slowest record.
    const extend = async () => {
      const extensions = [...running].map((token) => ({ token, byMs: ackTimeoutMs }));
      const request = { acks: [...acks], nacks: [...nacks], extensions };
      await this.settle(request);
      for (const sent of request.acks) acks.delete(sent);
      for (const sent of request.nacks) nacks.delete(sent);
    };
    const timer = setInterval(() => extend().catch(console.error), ackTimeoutMs / 3);
    const runs = records.map(async ({ record, token }) => {
      try {
        await handle(record!, replay);
        acks.add(token);
      } catch (error) {
        nacks.add({ token, error: String(error) });
      }
      running.delete(token);
    });
    await Promise.all(runs);
    clearInterval(timer);
    return { acks: [...acks], nacks: [...nacks] };
  }

  private async settle(request: SettleRequestInput): Promise<void> {
    logRefusals(await this.call<SettleResponse>((stub, ...rest) => stub.Settle(request, ...rest)));
  }

  /** Makes up to 30 attempts. Each has a deadline and another channel, so a frozen broker costs 3 seconds. */
  private async call<R>(send: Send<R>): Promise<R> {
    for (let attempt = 1, stub = this.#connection.stub(); ; attempt++, stub = this.#connection.stub(stub)) {
      try {
        return await new Promise<R>((resolve, reject) => {
          send(stub, { deadline: Date.now() + 3000 }, (error, it) => (error ? reject(error) : resolve(it!)));
        });
      } catch (error) {
        if (!retriable(error as ServiceError) || attempt === 30) throw error;
        console.error('retrying:', String(error));
      }
      await sleep(attempt * 100);
    }
  }
}

function logRefusals(response: SettleResponse | null): void {
  for (const { token, error } of response?.refused ?? []) console.error('refused:', error?.message, token);
}
