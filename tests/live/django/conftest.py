"""The project of the Django guide, in which these tests run their programs."""

import pytest
from tests.live.django.project import DjangoProject
from tests.live.join_harness import machine

__all__ = ["machine"]


@pytest.fixture
def project(machine):
    return DjangoProject(machine)
