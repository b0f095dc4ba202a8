"""Makes a simulated broker store its log without applying it in time."""

from concurrent.futures import Future


def apply_slowly(node, seconds):
    """Let each entry cost a broker some time."""
    machine = node.engine.core.machine
    apply = machine.apply

    def slowed(*arguments):
        node.clock.lag += seconds
        return apply(*arguments)

    machine.apply = slowed


def hold_back_applying(node):
    """Let a broker's next entry wait for a read of its disk, and return a function that ends the read."""
    read = Future()
    node.engine.core.disk_reads._applying = (0, read)
    return lambda: read.set_result(None)
