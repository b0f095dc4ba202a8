"""Holdfast finds the socket of a driver's connection, and limits its silence."""

import os
import socket
from contextlib import closing
from importlib import import_module
from importlib.util import find_spec

import pytest

from holdfast.database.sockets import LIMITS, SilenceLimit, descriptor_of

#: tests/repository/test_dependencies.py runs this test with pg8000.
DRIVERS = ["psycopg", *filter(find_spec, ["pg8000"])]


@pytest.mark.parametrize("name", DRIVERS)
def test_the_limit_reaches_the_drivers_socket(postgres, name):
    server = dict(each.split("=") for each in postgres.dsn.split())
    database = {"database" if name == "pg8000" else "dbname": "postgres"}
    connect = import_module(name).connect
    connection = connect(host="127.0.0.1", port=int(server["port"]), user=server["user"], **database)
    with closing(connection), socket.socket(fileno=os.dup(descriptor_of(connection))) as end:
        SilenceLimit(connection)
        assert end.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT) == LIMITS["TCP_KEEPCNT"]
