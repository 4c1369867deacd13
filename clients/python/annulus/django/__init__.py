"""A cache backend for Django: `"BACKEND": "annulus.django.AnnulusCache"`. `sessions` has a session engine."""

from ._cache import AnnulusCache

__all__ = ["AnnulusCache"]
