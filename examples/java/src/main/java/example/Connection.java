package example;

import io.grpc.CallCredentials;
import io.grpc.ChannelCredentials;
import io.grpc.CompositeChannelCredentials;
import io.grpc.Grpc;
import io.grpc.InsecureChannelCredentials;
import io.grpc.ManagedChannel;
import io.grpc.Metadata;
import io.grpc.Status;
import io.grpc.TlsChannelCredentials;
import java.io.File;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.concurrent.Executor;

/** Keeps a channel to one broker at a time. Threads may share it. */
final class Connection {
  private final String[] addresses = System.getenv("HOLDFAST_ENDPOINTS").split(",");
  private final ChannelCredentials credentials;
  private ManagedChannel channel;
  private int next;

  /** Reads HOLDFAST_ENDPOINTS and, for TLS with a token, HOLDFAST_CA and HOLDFAST_TOKEN_FILE. */
  Connection() throws IOException {
    String ca = System.getenv("HOLDFAST_CA");
    if (ca == null) {
      credentials = InsecureChannelCredentials.create();
    } else if (System.getenv("HOLDFAST_TOKEN_FILE") == null) {
      throw new IllegalStateException("HOLDFAST_CA is set, so set HOLDFAST_TOKEN_FILE too");
    } else {
      var tls = TlsChannelCredentials.newBuilder().trustManager(new File(ca)).build();
      credentials = CompositeChannelCredentials.create(tls, new TokenFile());
    }
  }

  /** Returns the current channel. If that is the failed one, connects to the next address. */
  synchronized ManagedChannel channel(ManagedChannel failed) {
    if (channel == failed) {
      if (failed != null) {
        failed.shutdown();
      }
      channel =
          Grpc.newChannelBuilder(addresses[next].strip(), credentials)
              // If a name has several addresses, the default policy waits for a frozen first one.
              .defaultLoadBalancingPolicy("round_robin")
              .maxInboundMessageSize(64 << 20)
              .build();
      next = (next + 1) % addresses.length;
    }
    return channel;
  }

  /** Reads the token for each call, so that a renewed token takes effect at once. */
  private static final class TokenFile extends CallCredentials {
    private static final Metadata.Key<String> AUTHORIZATION =
        Metadata.Key.of("authorization", Metadata.ASCII_STRING_MARSHALLER);
    private final Path file = Path.of(System.getenv("HOLDFAST_TOKEN_FILE"));

    @Override
    public void applyRequestMetadata(RequestInfo info, Executor executor, MetadataApplier applier) {
      executor.execute(
          () -> {
            try {
              var headers = new Metadata();
              headers.put(AUTHORIZATION, "Bearer " + Files.readString(file).strip());
              applier.apply(headers);
            } catch (IOException error) {
              applier.fail(Status.UNAUTHENTICATED.withCause(error));
            }
          });
    }
  }
}
