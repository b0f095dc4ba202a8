"""The soak's records differ in size, while their bytes arrive steadily."""

import random
from itertools import islice

from holdfast.chaos.soak.load import mixed_sizes


def test_each_window_of_retention_has_the_same_bytes_in_small_and_large_records():
    ticks = mixed_sizes(250_000, random.Random(1))
    for _ in range(2):
        sizes = [size for tick in islice(ticks, 480) for size in tick]
        assert 119e6 < sum(sizes) < 121e6
        assert min(sizes) < 100
        assert 500_000 < max(sizes) < 1 << 20
