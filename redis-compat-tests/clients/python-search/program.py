"""Tests libraries that need search indexes: redis-om, redisvl, and LangGraph's checkpointer and store."""

import operator
import os
import sys
from typing import Annotated, TypedDict

url = f"redis://{sys.argv[2]}:{sys.argv[3]}"
os.environ["REDIS_OM_URL"] = url

import numpy
from langgraph.checkpoint.redis import RedisSaver
from langgraph.checkpoint.redis.shallow import ShallowRedisSaver
from langgraph.graph import END, START, StateGraph
from langgraph.store.redis import RedisStore
from langgraph.types import Command, interrupt
from redis_om import EmbeddedJsonModel, Field, HashModel, JsonModel, Migrator
from redisvl.index import SearchIndex
from redisvl.query import CountQuery, FilterQuery, VectorQuery, VectorRangeQuery
from redisvl.query.filter import Geo, GeoRadius, Num, Tag, Text

from transcript import attempt, done, say


class Customer(HashModel, index=True):
    email: str = Field(index=True)
    age: int = Field(index=True, sortable=True)
    bio: str = Field(full_text_search=True)


class Address(EmbeddedJsonModel, index=True):
    city: str = Field(index=True)


class Order(JsonModel, index=True):
    total: float = Field(index=True, sortable=True)
    labels: list[str] = Field(index=True)
    address: Address


def object_mapper():
    Migrator().run()
    for number, bio in enumerate(["runs marathons", "likes running dogs", "reads books", "paints"]):
        Customer(pk=f"c{number}", email=f"user{number}@example.org", age=20 + 10 * number, bio=bio).save()
        address = Address(pk="a", city=["Oslo", "New York"][number % 2])
        Order(pk=f"o{number}", total=9.5 * number, labels=["gift", f"size-{number}"], address=address).save()
    keys = lambda query: [model.pk for model in query.all()]
    attempt("redis-om: tag", lambda: Customer.find(Customer.email == "user1@example.org").first().model_dump())
    attempt("redis-om: range and order", keys, Customer.find(Customer.age >= 30).sort_by("-age"))
    attempt("redis-om: stems", keys, Customer.find(Customer.bio % "run").sort_by("age"))
    attempt("redis-om: or", keys, Customer.find((Customer.age < 25) | (Customer.age > 45)).sort_by("age"))
    attempt("redis-om: not", keys, Customer.find(~(Customer.age == 30)).sort_by("age"))
    attempt("redis-om: embedded", keys, Order.find(Order.address.city == "New York").sort_by("total"))
    attempt("redis-om: list", lambda: Order.find(Order.labels << ["size-2"]).first().model_dump())
    attempt("redis-om: delete", Order.find(Order.total < 10).delete)
    attempt("redis-om: count", Order.find().count)


def vector_library():
    vector = lambda *numbers: numpy.array(numbers, dtype="float32").tobytes()
    attributes = {"dims": 2, "algorithm": "flat", "distance_metric": "l2", "datatype": "float32"}
    fields = [{"name": name, "type": kind} for name, kind in
              [("kind", "tag"), ("text", "text"), ("price", "numeric"), ("place", "geo")]]
    schema = {"index": {"name": "items", "prefix": "item"},
              "fields": [*fields, {"name": "embedding", "type": "vector", "attrs": attributes}]}
    index = SearchIndex.from_dict(schema, redis_url=url)
    index.create()
    index.load([{"id": str(it), "kind": "ab"[it % 2], "text": f"item number{it}", "price": it,
                 "place": f"{it},50", "embedding": vector(it, 1)} for it in range(6)], id_field="id")
    nearest = lambda **options: VectorQuery([2.25, 1], "embedding", return_fields=["kind"], num_results=3, **options)
    attempt("redisvl: nearest", index.query, nearest())
    attempt("redisvl: filtered", index.query, nearest(filter_expression=(Tag("kind") == "b") & (Num("price") > 1)))
    attempt("redisvl: radius", index.query, VectorRangeQuery([0, 1], "embedding", distance_threshold=1.5))
    attempt("redisvl: text", index.query, FilterQuery(Text("text") % "number3*", return_fields=["price"]))
    attempt("redisvl: place", index.query, CountQuery(Geo("place") == GeoRadius(0, 50, 100, "km")))
    attempt("redisvl: schema", lambda: SearchIndex.from_existing("items", redis_url=url).schema.field_names)
    index.delete(drop=True)
    attempt("redisvl: dropped", lambda: (index.exists(), index.client.keys("item:*")))


class State(TypedDict):
    steps: Annotated[list[str], operator.add]


def checkpointer(saver_type):
    builder = StateGraph(State)
    builder.add_node("draft", lambda state: {"steps": ["draft"]})
    builder.add_node("review", lambda state: {"steps": [interrupt("approve?")]})
    for edge in [(START, "draft"), ("draft", "review"), ("review", END)]:
        builder.add_edge(*edge)
    with saver_type.from_conn_string(url) as saver:
        saver.setup()
        graph, name = builder.compile(checkpointer=saver), f"langgraph: {saver_type.__name__}"
        first, second = ({"configurable": {"thread_id": f"{saver_type.__name__}-{it}"}} for it in (1, 2))
        for thread in (first, second):
            graph.invoke({"steps": []}, thread)
        say(f"{name} waits", graph.get_state(first).next)
        say(f"{name} resumes", graph.invoke(Command(resume="approved"), first))
        say(f"{name} history", [it.values for it in graph.get_state_history(first)])
        saver.delete_thread(first["configurable"]["thread_id"])
        say(f"{name} deletes", [graph.get_state(thread).values for thread in (first, second)])


def store():
    embed = lambda texts: [[float(text.count(letter)) + 0.1 for letter in "aeo"] for text in texts]
    with RedisStore.from_conn_string(url, index={"dims": 3, "embed": embed, "fields": ["note"]}) as memory:
        memory.setup()
        for namespace in [("users",), ("teams", "red")]:
            name = f"langgraph: store {'.'.join(namespace)}"
            for key, note in [("1", "banana"), ("2", "cheese"), ("3", "old"), ("3", "tomato soup, too")]:
                memory.put(namespace, key, {"note": note, "length": len(note)})
            attempt(f"{name} get", lambda: memory.get(namespace, "3").value)
            attempt(f"{name} list", lambda: sorted(it.key for it in memory.search(namespace)))
            attempt(f"{name} similar", lambda: [it.key for it in memory.search(namespace, query="geese", limit=1)])
            attempt(f"{name} filter", lambda: sorted(it.key for it in memory.search(namespace, filter={"length": 6})))
            memory.delete(namespace, "1")
            attempt(f"{name} deleted", memory.get, namespace, "1")
        attempt("langgraph: namespaces", memory.list_namespaces)


object_mapper()
vector_library()
checkpointer(RedisSaver)
checkpointer(ShallowRedisSaver)
store()
done()
