# For buf, a linter and generator for .proto files: clients vendor `proto`, brokers alone use `proto/internal`.
version: v2
modules:
  - path: proto
    excludes: [proto/internal]
  - path: proto/internal
lint:
  use: [STANDARD]
  # These are copies of Google's files.
  ignore: [proto/google]
  # Released clients rely on these conventions, and newer services keep to them.
  ignore_only:
    # The name of a service is part of every call's path. Newer ones are named like the first.
    SERVICE_SUFFIX: [proto/holdfast/v1]
    # Calls answer with the thing itself (a Topic, a Group), so that clients have one type for it.
    RPC_REQUEST_STANDARD_NAME: &named
      - proto/holdfast/v1/archive.proto
      - proto/holdfast/v1/bus.proto
      - proto/holdfast/v1/cluster.proto
      # A preview takes and returns exactly what the erase does.
      - proto/holdfast/v1/erasures.proto
      - proto/holdfast/v1/groups.proto
      - proto/holdfast/v1/schemas.proto
      - proto/holdfast/v1/timers.proto
      - proto/holdfast/v1/topics.proto
    RPC_RESPONSE_STANDARD_NAME: *named
    RPC_REQUEST_RESPONSE_UNIQUE: *named
    # Zero is the default that a client gets by leaving the field out.
    ENUM_ZERO_VALUE_SUFFIX:
      - proto/holdfast/v1/bus.proto
      - proto/holdfast/v1/records.proto
      - proto/internal/holdfast/v1/log.proto
breaking:
  # Whatever was sent or stored before must still parse, and code that uses generated stubs must still compile.
  use: [FILE]
