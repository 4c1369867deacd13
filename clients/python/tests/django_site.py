"""A Django site with a cache and sessions in annulus. Its argument is the URL of a node. It prints its own URL."""

from __future__ import annotations

import sys
from socketserver import ThreadingMixIn
from typing import Any
from wsgiref.simple_server import WSGIRequestHandler, WSGIServer, make_server

from django.conf import settings
from django.core.cache import cache
from django.core.wsgi import get_wsgi_application
from django.http import HttpRequest, HttpResponse
from django.urls import path


def visit(request: HttpRequest) -> HttpResponse:
    request.session["visits"] = request.session.get("visits", 0) + 1
    cache.add("total", 0, None)
    return HttpResponse(f"{request.session['visits']} {cache.incr('total')}")


async def visit_async(request: HttpRequest) -> HttpResponse:
    visits = await request.session.aget("visits", 0) + 1
    await request.session.aset("visits", visits)
    await cache.aadd("total", 0, None)
    return HttpResponse(f"{visits} {await cache.aincr('total')}")


def logout(request: HttpRequest) -> HttpResponse:
    request.session.flush()
    return HttpResponse()


urlpatterns = [path("sync", visit), path("async", visit_async), path("logout", logout)]


class Server(ThreadingMixIn, WSGIServer):
    request_queue_size = 64


class Handler(WSGIRequestHandler):
    def log_message(self, format: str, *args: Any) -> None:
        pass


if __name__ == "__main__":
    settings.configure(
        CACHES={"default": {"BACKEND": "annulus.django.AnnulusCache", "LOCATION": sys.argv[1], "KEY_PREFIX": "site"}},
        SESSION_ENGINE="annulus.django.sessions",
        MIDDLEWARE=["django.contrib.sessions.middleware.SessionMiddleware"],
        ALLOWED_HOSTS=["127.0.0.1"],
        DEBUG_PROPAGATE_EXCEPTIONS=True,
        ROOT_URLCONF=__name__,
        SECRET_KEY="only for this test",
    )
    with make_server("127.0.0.1", 0, get_wsgi_application(), Server, Handler) as server:
        print(f"http://127.0.0.1:{server.server_port}", flush=True)
        server.serve_forever()
