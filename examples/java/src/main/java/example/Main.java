package example;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.google.protobuf.ByteString;
import holdfast.v1.Record;
import java.io.IOException;
import java.util.Scanner;
import java.util.concurrent.CompletableFuture;

/**
 * Publishes the lines of its input, and consumes them in a group until it is told to stop.
 *
 * <p>This file stands for your application. It follows the contract in
 * docs/reference/conformance.md.
 */
final class Main {
  void main() throws IOException, InterruptedException {
    var bus = new Bus(new Connection());
    String topic = System.getenv("TOPIC");
    Thread.startVirtualThread(() -> publishLines(bus, topic));

    // After SIGTERM, the JVM ends when its hooks have ended. So the hook waits for the consumer.
    var stopping = new CompletableFuture<Void>();
    var stopped = new CompletableFuture<Void>();
    Runnable stop =
        () -> {
          stopping.complete(null);
          stopped.join();
        };
    Runtime.getRuntime().addShutdownHook(new Thread(stop));
    try {
      bus.consume(topic, System.getenv("GROUP"), Main::handle, stopping::isDone);
    } finally {
      stopped.complete(null);
    }
  }

  /** Publishes each line "KEY VALUE". The values are unique, so they serve as ids. */
  private static void publishLines(Bus bus, String topic) {
    try (var words = new Scanner(System.in, UTF_8)) {
      while (words.hasNext()) {
        String key = words.next();
        String value = words.next();
        var record = Record.newBuilder().setKey(ByteString.copyFromUtf8(key));
        bus.publish(topic, value, record.setValue(ByteString.copyFromUtf8(value)).build());
        System.out.println("published " + value);
      }
    } catch (InterruptedException | RuntimeException error) {
      error.printStackTrace();
      System.exit(1);
    }
  }

  /** Sleeps and fails as the value "ID:MILLISECONDS:FAILURES" says. */
  private static void handle(Record record, String replay) throws InterruptedException {
    String value = record.getValue().toStringUtf8();
    if (!replay.isEmpty()) {
      System.out.println("replayed " + value + " " + replay);
      return;
    }
    String[] fields = value.split(":");
    System.out.println("started " + value + " " + record.getAttempts());
    Thread.sleep(Long.parseLong(fields[1]));
    if (record.getAttempts() < Integer.parseInt(fields[2])) {
      throw new IllegalStateException("not yet");
    }
    System.out.println("finished " + value);
  }
}
