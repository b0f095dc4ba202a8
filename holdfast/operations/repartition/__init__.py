"""Changes a topic's partitions or key by a route into a new topic. Each step can be repeated."""
