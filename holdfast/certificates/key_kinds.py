"""Checks that gRPC can use the kind of key that a certificate has."""

from __future__ import annotations

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import PublicKeyAlgorithmOID

#: gRPC's TLS library offers no signature scheme for these kinds of key, so every handshake would fail.
_UNUSABLE_KEYS = {
    PublicKeyAlgorithmOID.ED25519: "Ed25519",
    PublicKeyAlgorithmOID.ED448: "Ed448",
    PublicKeyAlgorithmOID.DSA: "DSA",
    PublicKeyAlgorithmOID.RSASSA_PSS: "RSA-PSS",
}


def fault_of_key_kind(cert: x509.Certificate) -> str:
    """Say why gRPC cannot use a certificate's kind of key; return an empty string if it can."""
    kind = _UNUSABLE_KEYS.get(cert.public_key_algorithm_oid, "")
    if cert.public_key_algorithm_oid == PublicKeyAlgorithmOID.EC_PUBLIC_KEY:
        key = cert.public_key()
        assert isinstance(key, ec.EllipticCurvePublicKey)
        if not isinstance(key.curve, ec.SECP256R1 | ec.SECP384R1):
            kind = "ECDSA P-521" if isinstance(key.curve, ec.SECP521R1) else f"ECDSA {key.curve.name}"
    if not kind:
        return ""
    return f"its key is {kind}, which gRPC cannot use: issue it with an ECDSA P-256, ECDSA P-384 or RSA key"
