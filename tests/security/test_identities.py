"""Names of callers."""

from __future__ import annotations

import pytest

from holdfast.common.identities import check_identity
from holdfast.errors import InvalidArgumentError


@pytest.mark.parametrize("name", ["n1", "Zoë Müller", "CN of a certificate", "ops@example.org", "李"])
def test_names_of_callers(name: str) -> None:
    check_identity(name)


@pytest.mark.parametrize(
    "name", ["", " a", "a ", "a\n", "a\x1b[2J", "a\u202eb", "a\u00a0b", "a\ufeff", "a,b"]
)
def test_names_that_would_deceive_a_reader(name: str) -> None:
    with pytest.raises(InvalidArgumentError, match="identity"):
        check_identity(name)
