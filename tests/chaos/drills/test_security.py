"""Certificates of drills: for hosts that are known late, and for this run alone."""

from __future__ import annotations

import os
from ipaddress import ip_address
from pathlib import Path

from cryptography import x509

from holdfast.chaos.processes import LocalCluster
from holdfast.chaos.security import Security, all_secure


def test_a_broker_gets_a_certificate_for_one_more_host(tmp_path: Path) -> None:
    security = Security(tmp_path / "certificates")
    security.add_host("n1", "10.128.0.2")
    certificate = x509.load_pem_x509_certificate(Path(security.broker_files("n1")["cert"]).read_bytes())
    names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert ip_address("10.128.0.2") in names.get_values_for_type(x509.IPAddress)
    assert "n1" in names.get_values_for_type(x509.DNSName)


def test_clusters_are_secure_while_the_block_runs(tmp_path: Path) -> None:
    before = dict(os.environ)
    with all_secure(tmp_path / "certificates"):
        assert LocalCluster(tmp_path / "inside").brokers["n1"].refuses_plain_text
        assert not LocalCluster(tmp_path / "plain", secure=False).brokers["n1"].refuses_plain_text
        assert Path(os.environ["HOLDFAST_CERT"]).exists()
    assert dict(os.environ) == before
