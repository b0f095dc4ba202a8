"""A script for the last release gets the same exit statuses and JSON fields from today's commands."""

import json
import shlex
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

import holdfast
from holdfast.chaos import released
from holdfast.chaos.processes import LocalCluster
from holdfast.cluster.levels import LATEST
from tests.support.shell import command_line
from tests.support.upgrading import wait_level

pytestmark = pytest.mark.not_with_secure("starts released brokers")

FILES = {
    "order.json": '{"type": "object", "required": ["total"]}',
    "bus.toml": '[topics.applied]\npartitions = 2\n\n[groups.applied]\ntopics = ["applied"]\n',
}
#: Each line is the exit status, and a command that runs with --json.
SCRIPT = """
0 topic create orders --partitions 1 --retention 7d
1 topic create orders
0 topic create large --partitions 1
0 topic create rates --partitions 1 --compact-after 1h
0 topic update orders --retention 8d
0 schema set orders order.json
0 schema show orders
0 publish orders '{"total": 1}' '{"total": 500}' --key ada --header source=shop
1 publish orders '{}'
1 publish missing 1
2 publish
0 publish orders '{"total": 2}' --delay 1h --name later
0 publish rates 1.1 --key EUR
0 schema check orders order.json
0 schema delete orders --yes
0 delayed list orders
0 delayed cancel orders later --yes
1 delayed cancel orders later --yes
0 topic list
0 topic describe orders
1 topic describe missing
0 replay orders
0 table rates
0 topic compact rates
0 cut
0 group create billing --topic orders --start earliest
0 group retries jobs
0 group describe jobs
0 group retry jobs 'jobs[0]@0'
0 group dead-letter jobs 'jobs[0]@1'
0 group discard jobs 'jobs[0]@2' --yes
0 dead-letter list jobs.dead
0 dead-letter redrive jobs.dead --yes
0 dead-letter discard jobs.dead --yes
0 consume orders --group billing --limit 2 --yes
0 group update billing --ack-timeout 1m
0 group list --lag
0 group describe billing
0 group lag billing
0 where orders --key ada
0 group replay start fix --group billing --from earliest
0 group replay pause fix
0 group replay resume fix
0 group replay describe fix
0 group replay list
0 group replay cancel fix --yes
0 group seek billing --to earliest --dry-run
0 group seek billing --to earliest --yes
0 group delete billing --yes
1 group describe billing
0 route set large --topic orders --to large --where 'json.total > 100' --start earliest
0 route wait large
0 route describe large
0 route list
0 route explain orders '{"total": 500}'
0 route test orders --where 'json.total > 100'
0 route repair large --from earliest --yes
0 route seek large --to latest --yes
0 route delete large --yes
0 schedule set nightly orders '{"total": 0}' --cron '0 3 1 1 *'
0 schedule pause nightly
0 schedule resume nightly
0 schedule run nightly
0 schedule describe nightly
0 schedule list
0 schedule delete nightly --yes
0 quota set shop --bytes 1MiB
0 quota list
0 quota remove shop
1 apply bus.toml --check
0 apply bus.toml --yes
0 export orders --file orders.export
0 import applied --file orders.export
0 repartition start applied applied2 --partitions 3
0 repartition move applied applied
0 repartition status applied
0 withdraw large --from earliest --to latest --save large.export --yes
0 erase ada --topic orders --topic large --yes
0 backup take backups
0 backup list backups
0 backup status backups
0 backup verify backups
0 backup prune backups --keep 30d
0 restore backups --data-dir restored
0 vacuum --data-dir restored
0 archive status
0 topic delete large --yes
0 changes
0 cluster status
0 cluster digest
0 cluster upgrade
0 auth whoami
0 security init certificates --node n1
0 security issue shop --dir certificates
0 security show certificates
"""
STEPS = [line.split(" ", 1) for line in SCRIPT.strip().splitlines()]


def fields(value, path="$"):
    """Yield the path of each field of a JSON value, and the path with the type of each value that is set."""
    yield path
    if value is not None:
        yield f"{path}: {'number' if type(value) in (int, float) else type(value).__name__}"
    if isinstance(value, dict):
        for name, each in value.items():
            yield from fields(each, f"{path}.{name}")
    elif isinstance(value, list):
        for each in value:
            yield from fields(each, f"{path}[]")


def fail_three_jobs(cluster):
    with holdfast.connect_sync(cluster.endpoints) as bus:
        for topic in ("jobs", "jobs.dead"):
            bus.create_topic(topic, partitions=1)
        bus.publish_many("jobs", ["a", "b", "c"])
        retry = holdfast.Retry(attempts=3, initial=3_600, maximum=3_600)
        definition = holdfast.GroupDefinition(
            topics="jobs", ordering="none", retry=retry, dead_letter="jobs.dead"
        )
        received = bus.receive("jobs", max_records=3, wait=30, definition=definition)
        assert bus.settle(nacks=[holdfast.Nack(each.token, error="no paper") for each in received]) == {}


def run_script(cluster, folder, tree):
    """Run the script with the commands of a release, or else today's, and return each command's fields."""
    for name, text in FILES.items():
        (folder / name).write_text(text)
    fail_three_jobs(cluster)
    run = command_line(cluster.endpoints[0], folder, tree)
    printed = []
    for status, command in STEPS:
        done = run(*shlex.split(command), "--json", status=int(status))
        errors = [line for line in done.stderr.splitlines() if line.startswith("{")]
        lines = [*done.stdout.splitlines(), *errors]
        printed.append({field for line in lines for field in fields(json.loads(line))})
    return printed


@pytest.mark.release
@pytest.mark.timeout(600)
def test_commands_keep_their_exit_statuses_and_json_fields(tmp_path, released_tree):
    runs = []
    with ExitStack() as clusters, ThreadPoolExecutor() as threads:
        for name, tree in (("then", released_tree), ("now", None)):
            cluster = LocalCluster(tmp_path / name, size=1)
            cluster.brokers["n1"].release = tree
            clusters.enter_context(cluster)
            wait_level(cluster, released.LEVEL_OF[released.LAST_RELEASE] if tree else LATEST)
            runs.append(threads.submit(run_script, cluster, tmp_path / name, tree))
        then, now = (each.result() for each in runs)
    assert sum(map(len, then)) > 1_000
    gone = {command: old - new for (_, command), old, new in zip(STEPS, then, now, strict=True) if old - new}
    assert gone == {}
