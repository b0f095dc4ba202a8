"""Issues a cluster's certificates from an authority of its own, and finds the faults of any certificate.

Importing it takes `cryptography` along, so commands do it when they need it. Tests make theirs so::

    authority = Authority.create()
    authority.issue_broker("n1", ["127.0.0.1"]).write(folder / "n1")  # ca.crt, tls.crt, tls.key
    authority.issue_client("billing").write(folder / "billing")
"""

from holdfast.certificates.authority import Authority as Authority
from holdfast.certificates.authority import Issued as Issued
