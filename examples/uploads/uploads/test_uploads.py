from io import BytesIO
from unittest.mock import patch

from .models import Charge


def test_a_failed_upload_is_retried_and_charged_once(client, django_bus):
    page = client.post("/", {"customer": "ada", "file": BytesIO(b"two words")}).url
    with patch("uploads.translator.translate", side_effect=ConnectionError):
        django_bus.advance(30)  # This is virtual time.
        assert "Status: counted" in client.get(page).text
        django_bus.advance(60)  # The last attempt fails.
    assert "Failed after: counted" in client.get(page).text

    client.post(page)
    django_bus.settle()
    assert "TWO WORDS" in client.get(page).text
    assert [charge.cents for charge in Charge.objects.all()] == [2]
