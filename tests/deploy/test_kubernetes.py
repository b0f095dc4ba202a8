"""Checks the files for Kubernetes against its schemas, and acts them out with real brokers.

Only `make kubernetes-test` runs Kubernetes. Here, loopback ports stand for the pods' names, and folders for
their volumes.
"""

from __future__ import annotations

import re
import shlex
import shutil
import subprocess
import sys
import warnings

import httpx
import pytest
import yaml
from cryptography import x509

import holdfast
from holdfast.chaos.ports import free_ports
from holdfast.cli.run import run
from holdfast.rpc import settings
from holdfast.text.sizes import parse_size

from .kit import ROOT, Process
from .pods import (
    BY_NAME,
    CONTAINER,
    LIVENESS,
    NAMES,
    OBJECTS,
    OVERLAYS,
    POD,
    READINESS,
    STARTUP,
    STATEFUL_SET,
    environment,
    lose_volumes,
    start,
)

MANUAL = (ROOT / "docs/operate/kubernetes.md").read_text()


@pytest.mark.slow  # `make test` does not install kubernetes-validate.
def test_the_schemas_accept_every_object():
    with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
        import kubernetes_validate

        for each in OBJECTS:
            kubernetes_validate.validate(each, "1.33", strict=True)
        with pytest.raises(kubernetes_validate.ValidationError):
            kubernetes_validate.validate(
                OBJECTS[-1] | {"spec": STATEFUL_SET | {"replica": 3}}, "1.33", strict=True
            )


def test_names_ports_and_sizes_agree(tmp_path):
    labels = STATEFUL_SET["template"]["metadata"]["labels"]
    headless = BY_NAME["Service", STATEFUL_SET["serviceName"]]
    assert headless["spec"]["selector"] == BY_NAME["Service", "holdfast"]["spec"]["selector"] == labels
    assert BY_NAME["PodDisruptionBudget", "holdfast"]["spec"]["selector"]["matchLabels"] == labels
    # Without either of these the first pod would wait for a majority that cannot come.
    assert headless["spec"]["publishNotReadyAddresses"]
    assert STATEFUL_SET["podManagementPolicy"] == "Parallel"
    for name in NAMES:
        loaded = settings.load(env=environment(name, tmp_path / name))
        host = f"{name}.{headless['metadata']['name']}.shop.svc"
        assert list(loaded.members) == NAMES
        assert loaded.members[loaded.node_id].client == f"{host}:{loaded.client_listen_address.port}"
        assert loaded.members[loaded.node_id].peer == f"{host}:{loaded.peer_listen_address.port}"
    ports = {CONTAINER[f"{kind}Probe"]["grpc"]["port"] for kind in ("startup", "liveness", "readiness")}
    assert ports == {loaded.client_listen_address.port}
    assert loaded.zone == "eu-1a"
    for service in (headless, BY_NAME["Service", "holdfast"]):
        assert {each["port"] for each in service["spec"]["ports"]} >= {7450, 7452, 7453}
    (claim,) = STATEFUL_SET["volumeClaimTemplates"]
    assert parse_size(claim["spec"]["resources"]["requests"]["storage"] + "B") > 2 * loaded.quota_bytes


@pytest.mark.release
@pytest.mark.timeout(300)
def test_start_rolling_update_and_lost_majority(pods, tmp_path, capsys):
    first = ["--endpoint", pods[0].address]
    for pod in pods:
        pod.start()
    for pod in pods:
        pod.wait(STARTUP)
        assert not pod.passes(READINESS)
    assert run(["cluster", "found", *first]) == 0
    assert run(["cluster", "status", "--wait", *first]) == 0
    assert all(pod.passes(READINESS) for pod in pods)

    # A rolling update, last pod first. Records are published while each pod is down; one gets a new volume.
    published = []
    with holdfast.connect_sync([pod.address for pod in pods], context="") as bus:
        bus.create_topic("t", partitions=1)
        for pod in reversed(pods):
            assert pod.terminate(POD["terminationGracePeriodSeconds"]) == 0
            values = [pod.address.encode() + bytes(10_000)] * 200
            bus.publish_many("t", values)
            published += values
            if pod is pods[2]:
                assert run(["cluster", "status", "--wait", "--timeout", "0.5", *first]) == 1
                assert "holdfast-2 is unreachable" in capsys.readouterr().err
                shutil.rmtree(tmp_path / NAMES[2] / "data")
            pod.start()
            pod.wait(READINESS)
            with holdfast.connect_sync(pod.address, discover=False, context="") as own:
                assert [record.value for record in own.replay("t")] == published

    for pod in pods[1:]:
        pod.kill()
    pods[0].wait(READINESS, passes=False)
    assert pods[0].passes(LIVENESS)
    pods[1].start()
    pods[0].wait(READINESS)


def add(pods, member):
    """Add the pods' brokers through a member, and check that they become ready and have the record."""
    brokers = [
        f"{pod.env['HOLDFAST_NODE_ID']}={pod.address}/{pod.env['HOLDFAST_PEER_ADVERTISE'].split(':')[1]}"
        for pod in pods
    ]
    assert run(["cluster", "add", *brokers, "-e", member.address]) == 0
    for pod in pods:
        pod.wait(READINESS)
        with holdfast.connect_sync(pod.address, discover=False, context="") as own:
            assert [record.value for record in own.replay("t")] == [b"kept"]


@pytest.mark.release
@pytest.mark.timeout(300)
def test_scaling_recovery_and_restore(five_pods, pods, tmp_path):
    first, backup = pods[0], str(tmp_path / "backup")
    start(five_pods)
    for line in (
        "cluster found",
        "cluster status --wait",
        "topic create t",
        "publish t kept",
        f"backup {backup}",
    ):
        assert run([*line.split(), "-e", first.address]) == 0
    add(five_pods[3:], first)

    # A founder on a new volume must follow a leader that its settings do not name.
    assert run(["cluster", "lead", "holdfast-4", "-e", first.address]) == 0
    lose_volumes([pods[1]])
    pods[1].start()
    pods[1].wait(READINESS)
    assert run(["cluster", "remove", "holdfast-3", "holdfast-4", "-e", first.address]) == 0
    lose_volumes(five_pods[3:])

    data, founders = first.env["HOLDFAST_DATA_DIR"], first.env["HOLDFAST_MEMBERS"]
    for pod in pods:
        pod.env["HOLDFAST_MEMBERS"] = ""
    for lost, command in (
        (pods[1:], ["recover", data, "--yes"]),
        (pods, ["restore", backup, "--data-dir", data, "--node-id", "holdfast-0"]),
    ):
        first.kill()
        lose_volumes(lost)
        assert run(command) == 0
        start(pods)
        add(pods[1:], first)

    # The unchanged file is applied again, to a broker that was added and to the restored one.
    for pod in reversed(pods[:2]):
        assert pod.terminate(POD["terminationGracePeriodSeconds"]) == 0
        pod.env["HOLDFAST_MEMBERS"] = founders
        pod.start()
        pod.wait(READINESS)


def test_maintenance_stops_only_the_named_pod():
    (container,) = POD["initContainers"]
    assert CONTAINER["volumeMounts"][0] in container["volumeMounts"]
    command = [sys.executable, *container["command"][1:]]
    own, named = (each["name"] for each in container["env"])
    for env in ({}, {named: "holdfast-0"}):
        subprocess.run(command, env=env | {own: "holdfast-1"}, check=True, timeout=30)
    env = dict.fromkeys((own, named), "holdfast-1")
    with subprocess.Popen(command, env=env, stdout=subprocess.PIPE) as waiting:
        said = waiting.stdout.readline()
        waiting.terminate()
    assert said.startswith(b"waiting")
    # After a success, Kubernetes would start the broker.
    assert waiting.returncode == 1


@pytest.mark.parametrize("heading", ["Update", "Restart", "Vacuum"])
def test_pasted_commands_stop_no_broker_while_another_is_unready(heading):
    section = MANUAL.split(f"\n## {heading}\n")[1].split("\n## ")[0]
    lines = "\n".join(re.findall(r"^    (kubectl .*)", section, re.M))
    kubectl = 'kubectl() { echo "$*"; case "$*" in *"cluster status --wait") return $UNREADY ;; esac; }\n'
    for unready in (0, 1):
        calls = subprocess.check_output(["sh", "-c", f"UNREADY={unready}\n{kubectl}{lines}\ntrue"], text=True)
        assert bool(re.search(r"^(apply|rollout restart|delete pod) ", calls, re.M)) != bool(unready)


def test_the_manuals_certificate_names_the_services_and_the_pods(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (line,) = re.findall(r"^    holdfast (security init .*)", MANUAL.replace("\\\n", ""), re.M)
    assert run(shlex.split(line)) == 0
    pem = (tmp_path / "holdfast-security/brokers/holdfast/tls.crt").read_bytes()
    extensions = x509.load_pem_x509_certificate(pem).extensions
    names = extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    domains = ("", ".default.svc", ".default.svc.cluster.local")
    wanted = {service + domain for service in ("holdfast", "holdfast-brokers") for domain in domains}
    assert set(names.get_values_for_type(x509.DNSName)) >= wanted | {"*.holdfast-brokers.default.svc"}


def test_the_prometheus_rule_has_the_current_alerts():
    rule = yaml.safe_load((OVERLAYS / "monitoring/rules.yaml").read_text())
    alerts = yaml.safe_load((ROOT / "docs/telemetry/alerts.yml").read_text())
    assert rule["spec"] == alerts, "run `make generate`"


def test_the_pod_monitor_scrapes_the_brokers_as_the_job_of_the_rules():
    monitor = yaml.safe_load((OVERLAYS / "monitoring/pod-monitor.yaml").read_text())["spec"]
    labels = STATEFUL_SET["template"]["metadata"]["labels"]
    assert monitor["selector"]["matchLabels"] == labels
    jobs = re.findall(r'job="(.*?)"', (OVERLAYS / "monitoring/rules.yaml").read_text())
    assert set(jobs) == {labels[monitor["jobLabel"]]}
    (endpoint,) = monitor["podMetricsEndpoints"]
    assert {"name": endpoint["port"], "containerPort": 9464} in CONTAINER["ports"]


@pytest.mark.parametrize(("kind", "name"), [("StatefulSet", "holdfast"), ("Deployment", "holdfast-console")])
def test_the_network_policy_has_one_rule_for_each_port(kind, name):
    pod, policy = BY_NAME[kind, name]["spec"]["template"], BY_NAME["NetworkPolicy", name]["spec"]
    assert policy["podSelector"]["matchLabels"] == pod["metadata"]["labels"]
    sources = {port["port"]: rule["from"] for rule in policy["ingress"] for port in rule["ports"]}
    assert set(sources) == {port["containerPort"] for port in pod["spec"]["containers"][0]["ports"]}
    if kind == "StatefulSet":
        assert sources[7451] == [{"podSelector": policy["podSelector"]}]


def test_the_cron_jobs_backup_verifies(endpoint, tmp_path):
    job = BY_NAME["CronJob", "holdfast-backup"]["spec"]["jobTemplate"]["spec"]
    (container,) = job["template"]["spec"]["containers"]
    place = str(tmp_path / "backups")
    assert run([*(each.replace("$(BACKUP_URL)", place) for each in container["args"]), "-e", endpoint]) == 0
    assert run(["backup", "verify", place]) == 0


def test_the_secure_overlay_replaces_every_probe():
    patch = yaml.safe_load((OVERLAYS / "secure/brokers.yaml").read_text())
    (container,) = patch["spec"]["template"]["spec"]["containers"]
    probes = {name: probe for name, probe in container.items() if name.endswith("Probe")}
    assert all(probe["grpc"] is None for probe in probes.values())
    checks = {name: probe["grpc"]["service"] for name, probe in CONTAINER.items() if name.endswith("Probe")}
    assert {name: probe["exec"]["command"][-1] for name, probe in probes.items()} == checks


def test_a_drain_needs_no_leave_to_delete_local_data():
    assert not [volume for volume in POD["volumes"] if "emptyDir" in volume]


@pytest.mark.parametrize("file", ["secure/brokers.yaml", "secure-worker/worker.yaml"])
def test_only_the_pods_group_may_read_a_mounted_key(file):
    volumes = yaml.safe_load((OVERLAYS / file).read_text())["spec"]["template"]["spec"]["volumes"]
    assert {volume["secret"]["defaultMode"] for volume in volumes} == {0o440}


def test_the_console_passes_its_probes_without_brokers(tmp_path):
    (container,) = BY_NAME["Deployment", "holdfast-console"]["spec"]["template"]["spec"]["containers"]
    port, no_broker = free_ports(2)
    line = " ".join(container["args"]).replace("$(NAMESPACE)", "shop")
    line = line.replace("0.0.0.0:7480", f"127.0.0.1:{port}")
    console = Process(line.split(), {"HOLDFAST_ENDPOINTS": f"127.0.0.1:{no_broker}"}, port, tmp_path / "log")
    try:
        console.start()
        console.wait_for_log("console: http")
        with httpx.Client(base_url=f"http://{console.address}", trust_env=False, timeout=30) as client:
            for probe in ("startupProbe", "readinessProbe", "livenessProbe"):
                # The kubelet names the pod's address as the host.
                client.get(
                    container[probe]["httpGet"]["path"], headers={"Host": "192.0.2.7:7480"}
                ).raise_for_status()
            for domain in ("", ".shop", ".shop.svc", ".shop.svc.cluster.local"):
                client.get("/metrics", headers={"Host": f"holdfast-console{domain}:7480"}).raise_for_status()
    finally:
        console.kill()


def test_brokers_get_the_credentials_of_the_archive_but_not_those_of_the_backups():
    assert POD["containers"][0]["envFrom"] == [{"secretRef": {"name": "holdfast-archive", "optional": True}}]
