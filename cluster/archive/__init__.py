"""Plans what moves to the archive, and decides who may use and delete its objects."""
