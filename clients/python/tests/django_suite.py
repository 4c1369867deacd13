"""Runs Django's own tests of caches and sessions with the backend, on a real node.

They are only in Django's source distribution. This downloads that of the installed version into `target/django`.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tarfile
import tempfile
from importlib import import_module
from pathlib import Path

import django
from conftest import program
from django.conf import settings
from django.test import TestCase, override_settings
from django.test.runner import DiscoverRunner

from annulus.testing import node

DOWNLOADS = Path(__file__).parents[3] / "target" / "django"
APPS = ["cache", "sessions_tests"]


def download() -> Path:
    pattern = f"[Dd]jango-{django.__version__}.tar.gz"
    if not any(DOWNLOADS.glob(pattern)):
        pip = [sys.executable, "-m", "pip", "download", "--quiet", "--no-deps", "--no-binary", "django"]
        subprocess.run([*pip, "--dest", DOWNLOADS, f"django=={django.__version__}"], check=True)
    return next(DOWNLOADS.glob(pattern))


def unpack(archive: Path, folder: Path) -> None:
    with tarfile.open(archive) as files:
        for member in files:
            place = Path(member.name).parts[1:]
            if len(place) == 3 and place[0] == "tests" and place[1] in APPS and (file := files.extractfile(member)):
                (folder / place[1]).mkdir(exist_ok=True)
                (folder / place[1] / place[2]).write_bytes(file.read())


def add_tests() -> list[str]:
    """Gives Django's mixins the backend and the engine. Returns the names of the new classes."""
    caches, sessions = (import_module(f"{app}.tests") for app in APPS)
    # As for Redis and memcached, the cache has no MAX_ENTRIES. So three tests skip themselves.
    several = caches.caches_setting_for_tests(settings.CACHES["default"], exclude={"cull", "zero_cull"})
    engine = import_module("annulus.django.sessions")
    classes = [
        override_settings(CACHES=several)(type("Cache", (caches.BaseCacheTests, TestCase), {})),
        type("Sessions", (sessions.SessionTestsMixin, TestCase), {"backend": engine.SessionStore}),
    ]
    globals().update({tests.__name__: tests for tests in classes})
    # The last one has Django's own engine for caches.
    return [*(f"__main__.{tests.__name__}" for tests in classes), "sessions_tests.tests.CacheSessionTests"]


def main() -> int:
    with tempfile.TemporaryDirectory() as folder, node(program()) as url:
        unpack(download(), Path(folder))
        sys.path.insert(0, folder)
        settings.configure(
            CACHES={"default": {"BACKEND": "annulus.django.AnnulusCache", "LOCATION": url}},
            DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
            INSTALLED_APPS=["django.contrib.sessions", *APPS],
            DEFAULT_AUTO_FIELD="django.db.models.AutoField",
            SECRET_KEY=os.urandom(16).hex(),
            USE_TZ=False,
        )
        django.setup()
        return min(DiscoverRunner(verbosity=1).run_tests(add_tests()), 1)


if __name__ == "__main__":
    sys.exit(main())
