"""Links brokers by framed protobuf over TCP. The engine's thread drives the links."""
