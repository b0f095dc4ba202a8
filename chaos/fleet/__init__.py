"""The workload of the drill and the benchmark ``fleet``: a company's services, and their single events."""
