"""Makes a failed comparison with the model show both sides."""

import pytest

pytest.register_assert_rewrite("tests.model.machine", "tests.model.status")
