"""The certificates of all tests in this directory: made once."""

import pytest
from harness.certificates import CertificateAuthority


@pytest.fixture(scope="session")
def authority(tmp_path_factory: pytest.TempPathFactory) -> CertificateAuthority:
    """Return a CA that has issued ``server`` and ``ann``."""
    authority = CertificateAuthority(tmp_path_factory.mktemp("certificates"))
    authority.issue("server")
    authority.issue("ann")
    return authority
