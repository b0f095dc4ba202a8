"""A worker's command undoes the side effect of ``dictConfig``, but none of the program's choices."""

import pytest

from holdfast import connect_sync

PROGRAM = """
import contextlib, logging.config
from holdfast import RetryLater, {connect} as connect

other = logging.getLogger("holdfastest")

def configure():
    logging.config.dictConfig(dict(
        version=1,
        handlers=dict(out={{"class": "logging.StreamHandler"}}),
        root=dict(level="INFO", handlers=["out"]),
        loggers={{"holdfast.run": dict(level="ERROR")}},
    ))

@contextlib.contextmanager
def lifespan(_):
    configure()
    yield

bus = connect(lifespan=lifespan if {in_lifespan} else None)
configure()

@bus.subscriber("{topic}", group="{topic}")
def bill(order: str):
    other.error("another library")
    bus.stop()
    raise RetryLater(60, "card refused")
"""


@pytest.mark.parametrize(("connect", "in_lifespan"), [("connect", False), ("connect_sync", True)])
def test_a_failure_is_logged_after_dictconfig(endpoint, holdfast, tmp_path, connect, in_lifespan):
    topic = f"silenced-{connect}"
    with connect_sync(endpoint) as bus:
        bus.create_topic(topic)
        bus.publish(topic, "x")
    (tmp_path / "app.py").write_text(PROGRAM.format(connect=connect, in_lifespan=in_lifespan, topic=topic))
    log = holdfast("run", "app:bus").stderr
    assert "card refused" in log
    assert "another library" not in log
    assert "starting app:bus" not in log
