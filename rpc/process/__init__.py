"""Starts and stops the parts of a broker process: engine thread, services, gRPC server and logs."""
