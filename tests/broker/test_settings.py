"""Settings: sources, precedence, unknown keys, contradictions."""

from __future__ import annotations

from pathlib import Path

import pytest

from holdfast.common.members import Address, parse_members
from holdfast.errors import ConfigurationError
from holdfast.rpc.settings import Member, Settings, load, make


def test_defaults_run_a_single_node() -> None:
    settings = load(env={})
    assert settings == Settings()
    assert settings.client_listen_address == Address("127.0.0.1", 7450)
    assert not settings.members


def test_later_sources_win(tmp_path: Path) -> None:
    file = tmp_path / "holdfast.toml"
    file.write_text(
        'node_id = "a"\nlisten = "127.0.0.1:1"\n[limits]\nmax_headers = 3\n[raft]\nheartbeat_ms = 40\n',
        encoding="utf-8",
    )
    env = {"HOLDFAST_LISTEN": "127.0.0.1:2", "HOLDFAST_RAFT_HEARTBEAT_MS": "30", "PATH": "x"}
    settings = load(
        file, env=env, overrides={"listen": "127.0.0.1:3", "limits.max_key_bytes": 7, "node_id": None}
    )
    assert settings.node_id == "a"
    assert settings.listen == "127.0.0.1:3"
    assert (settings.limits.max_headers, settings.limits.max_key_bytes) == (3, 7)
    assert settings.raft.heartbeat_ms == 30


def test_config_file_named_by_the_environment(tmp_path: Path) -> None:
    file = tmp_path / "x.toml"
    file.write_text('cluster_id = "prod"', encoding="utf-8")
    assert load(env={"HOLDFAST_CONFIG": str(file)}).cluster_id == "prod"


@pytest.mark.parametrize(
    ("values", "named"),
    [
        ({"node_idd": "x"}, "node_id?"),
        ({"limits": {"max_recrod_bytes": 1}}, "limits.max_record_bytes?"),
        ({"raft": {"heartbeat": 1}}, "raft.heartbeat_ms?"),
        ({"members": {"n1": {"client": "a:1", "peeer": "a:2"}}}, "members.n1.peer?"),
        ({"zzzzqq": 1}, "known: node_id"),
    ],
)
def test_unknown_key_names_the_nearest(values: dict[str, object], named: str) -> None:
    with pytest.raises(ConfigurationError, match="unknown setting") as caught:
        make(values)
    assert named in caught.value.message


def test_only_settings_that_can_be_switched_off_may_be_zero() -> None:
    off = {"scrub_mib_per_s": 0}
    assert make({"maintenance": off, "delivery": {"rejoin_ms": 0}}).delivery.rejoin_ms == 0
    for section, values in (
        ("maintenance", {"interval_ms": 0}),
        ("maintenance", {"scrub_mib_per_s": -1}),
        ("delivery", {"max_sessions": 0}),
        ("delivery", {"settle_delay_ms": -1}),
    ):
        with pytest.raises(ConfigurationError, match=f"{section}.{next(iter(values))}"):
            make({section: values})


def test_unknown_environment_variable_names_the_nearest() -> None:
    with pytest.raises(ConfigurationError, match=r"HOLDFAST_NODEID; did you mean HOLDFAST_NODE_ID\?"):
        load(env={"HOLDFAST_NODEID": "x"})


@pytest.mark.parametrize(
    ("values", "message"),
    [
        ({"node_id": "a b"}, "node_id"),
        ({"listen": "nowhere"}, "listen: 'nowhere' is not host:port"),
        ({"listen": "h:70000"}, "0 to 65535"),
        ({"listen": "::1:7450"}, r"\[address\]:port"),
        ({"limits": {"max_headers": "many"}}, r"limits\.max_headers"),
        ({"limits": {"max_headers": 0}}, "at least 1"),
        ({"limits": {"max_record_bytes": 1 << 30}}, "more than limits.max_batch_bytes"),
        ({"raft": {"heartbeat_ms": 300}}, "a third"),
        ({"raft": 3}, "raft is a section"),
        ({"quota_bytes": 1}, "quota_bytes"),
        ({"members": "n2=h:1/2"}, "does not name this broker, 'n1'"),
        ({"members": "n1=h:1/2,n1=h:3/4"}, "named twice"),
        ({"members": "n1=h:1/2,n2=h:3/2"}, "same address"),
        ({"members": "n1=h:1"}, "not of the form"),
        ({"telemetry": {"prometheus": "x"}}, r"telemetry\.prometheus"),
        ({"log": {"level": "loud"}}, r"log\.level"),
    ],
)
def test_bad_values_are_named(values: dict[str, object], message: str) -> None:
    with pytest.raises(ConfigurationError, match=message):
        make(values)


def test_broken_files(tmp_path: Path) -> None:
    with pytest.raises(ConfigurationError, match="No such file"):
        load(tmp_path / "none.toml", env={})
    file = tmp_path / "bad.toml"
    file.write_text("a = = 1", encoding="utf-8")
    with pytest.raises(ConfigurationError, match=r"bad\.toml"):
        load(file, env={})


def test_members_text() -> None:
    members = parse_members("n1=a:1/2, n2=b:3/c:4, n3=[::1]:5/6")
    assert members == {
        "n1": {"client": "a:1", "peer": "a:2"},
        "n2": {"client": "b:3", "peer": "c:4"},
        "n3": {"client": "[::1]:5", "peer": "[::1]:6"},
    }
    settings = load(env={"HOLDFAST_MEMBERS": "n1=a:1/2,n2=b:3/4"})
    assert settings.members["n2"] == Member(client="b:3", peer="b:4")


def test_settings_are_frozen() -> None:
    with pytest.raises(AttributeError):
        Settings().node_id = "x"  # type: ignore[misc]


@pytest.mark.parametrize("members", [5, ["n1"], True])
def test_members_that_are_no_table(members: object) -> None:
    with pytest.raises(ConfigurationError, match="members"):
        make(members=members)


def test_a_quota_beyond_the_address_space() -> None:
    assert make(quota_bytes=2 << 40).quota_bytes == 2 << 40
    with pytest.raises(ConfigurationError, match="quota_bytes: must be at most"):
        make(quota_bytes=10**23)


def test_kubernetes_service_variables_are_ignored() -> None:
    """As in a pod beside Services named holdfast, holdfast-peers and holdfast-listen."""
    env = {
        "HOLDFAST_SERVICE_HOST": "10.0.0.11",
        "HOLDFAST_SERVICE_PORT": "7450",
        "HOLDFAST_SERVICE_PORT_GRPC": "7450",
        "HOLDFAST_PORT": "tcp://10.0.0.11:7450",
        "HOLDFAST_PORT_7450_TCP": "tcp://10.0.0.11:7450",
        "HOLDFAST_PORT_7450_TCP_PROTO": "tcp",
        "HOLDFAST_PORT_7450_TCP_PORT": "7450",
        "HOLDFAST_PORT_7450_TCP_ADDR": "10.0.0.11",
        "HOLDFAST_PEERS_SERVICE_HOST": "10.0.0.12",
        "HOLDFAST_PEERS_PORT_7451_TCP_ADDR": "10.0.0.12",
        "HOLDFAST_LISTEN_PORT": "tcp://10.0.0.13:1",
    }
    assert load(env=env) == Settings()


def test_a_port_by_itself_is_refused() -> None:
    with pytest.raises(ConfigurationError, match="HOLDFAST_PORT"):
        load(env={"HOLDFAST_PORT": "7450"})


@pytest.mark.parametrize("empty", ["", " "])
def test_an_empty_data_directory_is_refused(empty: str) -> None:
    for source in ({"env": {"HOLDFAST_DATA_DIR": empty}}, {"env": {}, "overrides": {"data_dir": empty}}):
        with pytest.raises(ConfigurationError, match="data_dir: is empty"):
            load(**source)  # type: ignore[arg-type]


def test_a_section_given_a_value_on_the_command_line() -> None:
    with pytest.raises(ConfigurationError, match="raft is a section"):
        load(env={}, overrides={"raft": "3", "raft.heartbeat_ms": "50"})


@pytest.mark.parametrize(
    ("listen", "every"),
    [(":7450", True), ("0.0.0.0:1", True), ("[::]:1", True), ("127.0.0.1:1", False), ("host:1", False)],
)
def test_addresses_of_every_interface(listen: str, every: bool) -> None:
    assert make(listen=listen).client_listen_address.is_every_interface is every


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_files_of_any_editor_with_sizes_as_people_write_them(tmp_path: Path, encoding: str) -> None:
    file = tmp_path / "broker.toml"
    file.write_text('quota_bytes = "10GB"\r\n[limits]\r\nmax_record_bytes = "2 MiB"\r\n', encoding=encoding)
    settings = load(file, env={"HOLDFAST_LIMITS_MAX_KEY_BYTES": "1k"})
    assert settings.quota_bytes == 10 << 30
    assert (settings.limits.max_record_bytes, settings.limits.max_key_bytes) == (2 << 20, 1024)


def test_an_invalid_size_is_refused_by_name(tmp_path: Path) -> None:
    with pytest.raises(ConfigurationError, match=r"limits\.max_batch_bytes: 'lots' is no size"):
        make(limits={"max_batch_bytes": "lots"})
    file = tmp_path / "broker.toml"
    file.write_text("quota_bytes = 10GB  # enough\n")
    with pytest.raises(ConfigurationError, match=r'line 1.*; a size needs quotes: quota_bytes = "10GB"'):
        load(file, env={})
