"""A certificate authority that all TLS tests share."""

import pytest
from harness.certificates import CertificateAuthority


@pytest.fixture(scope="session")
def authority(tmp_path_factory: pytest.TempPathFactory) -> CertificateAuthority:
    """Return a CA that has issued certificates named ``server`` and ``ann``."""
    authority = CertificateAuthority(tmp_path_factory.mktemp("certificates"))
    authority.issue("server")
    authority.issue("ann")
    return authority
