"""A wrong address is named at once, without its password, and every form that gRPC connects to stays."""

import pytest

import holdfast
from holdfast.errors import InvalidArgumentError
from holdfast.text.addresses import sort_addresses
from tests.support.fake_bus import FakeCluster

WITH_PASSWORDS = [
    "holdfast://me:s3cret@host:7450",
    "holdfast://me:s3cret@host",
    "me:s3cret@host:7450",
    "holdfast://s3cret@host:7450",
    "holdfast://me:s3cret/s3cret@s3cret s3cret@host:7450",
    "holdfast://me:s3cret,s3cret,s3cret@host:7450",
    "holdfast://host:7450?password=s3cret@s3cret",
    "host:7450;password=s3cret",
    "holdfast://host:7450?password=s3cret,s3cret",
    "dns:///me:s3cret@host:7450",
]


def test_a_list_loses_its_spaces_and_repeats():
    assert sort_addresses("a:1, b:2,a:1,") == sort_addresses(["a:1", " b:2"]) == (["a:1", "b:2"], [])


@pytest.mark.parametrize(
    "address",
    [
        *("my_host.:1", "bücher.example:1", "[::1]:2", "[fe80::1%eth0]:2", "2001:db8::1", "dns:1"),
        *("dns:///a:1", "DNS:///a:1", "dns:a:1", "dns:/a:1", "dns://10.0.0.2:53/a:1", "dns:///[::1]:2"),
        *("ipv4:10.0.0.1:1,10.0.0.2:1", "ipv4:///10.0.0.1:1", "ipv6:[::1]:2", "xds:///a:1"),
        *("unix:///run/a b@c;d:1", "unix-abstract:a:1", "vsock:3:1"),
    ],
)
def test_the_forms_of_grpc_are_usable(address):
    assert sort_addresses([address]) == ([address], [])


@pytest.mark.parametrize(
    "wrong",
    [
        *("", [], "host", "host:", ":1", "host:x", "host:70000", "host:²", ["a:1,b:2"]),
        *("holdfast://a:1", "PLAINTEXT://a:1,SSL://b:2", "tcp:a:1", "dns://a:1", "a:1 b:2", "a:1;b:2"),
        *('"a:1,b:2"', "'a:1,b:2'", "[a:1,b:2]", '["a:1", "b:2"]', "${BROKER}:1", "<host>:1", "BROKERS=a:1"),
        *WITH_PASSWORDS,
    ],
)
def test_a_client_without_a_usable_address_is_refused_with_the_right_form(wrong):
    with pytest.raises(InvalidArgumentError, match="broker1:7450,broker2:7450") as refused:
        holdfast.connect(wrong)
    assert "s3cret" not in str(refused.value)


async def test_a_client_warns_of_a_wrong_entry_and_uses_the_others(caplog):
    async with FakeCluster() as cluster:
        usable = f"dns:///{sort_addresses(cluster.endpoints).usable[0]}"
        async with holdfast.connect(f"{WITH_PASSWORDS[0]},{usable}") as bus:
            await bus.create_topic("t")
    [warning] = caplog.messages
    assert warning.startswith(f"using only {usable}, because 'holdfast://***@host:7450' is not host:port")
