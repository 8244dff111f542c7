"""The applications. Each uses a published library, and checks its own results."""

from .base import Endpoint, Fleet
from .cache import Previews
from .checkout import Checkout
from .jobs import Jobs
from .messaging import Chat, Orders
from .publishing import Publishing
from .search import Search
from .shop import Shop
from .web import Catalog, Limits, Locks, Pages, Sessions

# These start on Redis, after `Catalog`. The others run only between the migrations.
PORTABLE = [Pages, Sessions, Locks, Limits, Chat, Orders, Jobs, Shop]

__all__ = ["PORTABLE", "Catalog", "Checkout", "Endpoint", "Fleet", "Jobs", "Previews", "Publishing",
           "Search"]
