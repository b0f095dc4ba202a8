package example;

import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.SECONDS;

import com.google.protobuf.Any;
import com.google.protobuf.ByteString;
import com.google.protobuf.InvalidProtocolBufferException;
import com.google.rpc.ErrorInfo;
import com.google.rpc.RetryInfo;
import holdfast.v1.EventBusGrpc;
import holdfast.v1.EventBusGrpc.EventBusBlockingStub;
import holdfast.v1.Ordering;
import holdfast.v1.PublishRequest;
import holdfast.v1.ReceiveRequest;
import holdfast.v1.ReceiveResponse;
import holdfast.v1.ReceivedRecord;
import holdfast.v1.Record;
import holdfast.v1.SettleRequest;
import holdfast.v1.SettleResponse;
import io.grpc.ManagedChannel;
import io.grpc.StatusRuntimeException;
import io.grpc.protobuf.StatusProto;
import java.util.HashMap;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executors;
import java.util.function.BooleanSupplier;
import java.util.function.Function;

/** Publishes without duplicates, and consumes in order by key. Threads may share it. */
record Bus(Connection connection) {
  /** Handles one record. If it throws, the group retries the record. */
  interface Handler {
    /** Gets the name of the record's named replay, which is empty for a live record. */
    void handle(Record record, String replay) throws Exception;
  }

  /** Stores a record once, however often it is sent with the same id. */
  void publish(String topic, String id, Record record) throws InterruptedException {
    var request = PublishRequest.newBuilder().setTopic(topic).addRecords(record);
    request.addIdempotencyKeys(ByteString.copyFromUtf8(id));
    call(stub -> stub.publish(request.build()));
  }

  /** Handles each key's records in order. When told to stop, finishes those that have begun. */
  void consume(String topic, String group, Handler handler, BooleanSupplier stopping)
      throws InterruptedException {
    var request = ReceiveRequest.newBuilder().setGroup(group).setMaxRecords(16).setWaitMs(1000);
    request.setTakesReplays(true);
    request.getDefinitionBuilder().addTopics(topic).setOrdering(Ordering.ORDERING_KEY);
    while (!stopping.getAsBoolean()) {
      // A retry has the same id, so it gets the records of a lost response.
      request.setRequestId(UUID.randomUUID().toString());
      ReceiveResponse response = call(stub -> stub.receive(request.build()));
      if (response.hasNotice()) {
        System.err.println("the broker warns: " + response.getNotice().getText());
      }
      logRefusals(response.getSettled());
      // The next call has the outcomes but no definition, so a deleted group stays deleted.
      request.setSettle(handleAll(response, handler)).clearDefinition();
    }
    logRefusals(call(stub -> stub.settle(request.getSettle())));
  }

  /** Runs the records at once, because their keys differ, and extends their leases meanwhile. */
  private SettleRequest handleAll(ReceiveResponse response, Handler handler)
      throws InterruptedException {
    var threads = Executors.newCachedThreadPool();
    var runs = new HashMap<String, CompletableFuture<SettleRequest>>();
    String replay = response.getReplay();
    for (ReceivedRecord it : response.getRecordsList()) {
      runs.put(it.getToken(), CompletableFuture.supplyAsync(() -> run(handler, it, replay), threads));
    }
    threads.shutdown();
    var outcomes = SettleRequest.newBuilder();
    int timeout = response.getAckTimeoutMs();
    while (!threads.awaitTermination(timeout / 3, MILLISECONDS)) {
      // The outcomes so far go along, so that they do not wait for the slowest record.
      var ended = runs.keySet().stream().filter(token -> runs.get(token).isDone()).toList();
      ended.forEach(token -> outcomes.mergeFrom(runs.remove(token).join()));
      var request = outcomes.clone();
      runs.keySet().forEach(it -> request.addExtensionsBuilder().setToken(it).setByMs(timeout));
      try {
        logRefusals(call(stub -> stub.settle(request.build())));
        outcomes.clear();
      } catch (StatusRuntimeException error) {
        System.err.println("cannot extend the leases: " + error.getMessage());
      }
    }
    runs.values().forEach(run -> outcomes.mergeFrom(run.join()));
    return outcomes.build();
  }

  private static SettleRequest run(Handler handler, ReceivedRecord it, String replay) {
    var outcome = SettleRequest.newBuilder();
    try {
      handler.handle(it.getRecord(), replay);
      outcome.addAcks(it.getToken());
    } catch (Exception error) {
      outcome.addNacksBuilder().setToken(it.getToken()).setError(error.toString());
    }
    return outcome.build();
  }

  private static void logRefusals(SettleResponse response) {
    response.getRefusedList().forEach(it -> System.err.println("the broker refused: " + it));
  }

  /** Returns false only for an error that has Holdfast's ErrorInfo and no RetryInfo. */
  private static boolean retriable(StatusRuntimeException error) {
    var status = StatusProto.fromStatusAndTrailers(error.getStatus(), error.getTrailers());
    var details = status.getDetailsList();
    return details.stream().anyMatch(it -> it.is(RetryInfo.class))
        || details.stream().noneMatch(Bus::isFromBroker);
  }

  private static boolean isFromBroker(Any detail) {
    try {
      return detail.unpack(ErrorInfo.class).getDomain().equals("holdfast");
    } catch (InvalidProtocolBufferException anotherType) {
      return false;
    }
  }

  /** Makes up to 30 attempts, each with another channel. A frozen broker costs 3 seconds. */
  private <R> R call(Function<EventBusBlockingStub, R> send) throws InterruptedException {
    ManagedChannel channel = null;
    for (int attempt = 1; ; attempt++) {
      channel = connection.channel(channel);
      try {
        return send.apply(EventBusGrpc.newBlockingStub(channel).withDeadlineAfter(3, SECONDS));
      } catch (StatusRuntimeException error) {
        if (!retriable(error) || attempt == 30) {
          throw error;
        }
        System.err.println("retrying: " + error.getMessage());
      }
      Thread.sleep(attempt * 100L);
    }
  }
}
