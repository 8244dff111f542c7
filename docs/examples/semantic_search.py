#!/usr/bin/env python3
"""Answers a question with the most relevant paragraphs of Tsubame's documentation.

usage: semantic_search.py QUESTION [URL]     (a standalone server; default: redis://127.0.0.1:6379)

Needs `pip install redis numpy onnxruntime 'tokenizers<1' huggingface_hub`. The first run downloads
a model of 90 MB, and stores a few hundred keys that start with `paragraph:`.
"""

import sys
from pathlib import Path

import numpy as np
import onnxruntime
import redis
from huggingface_hub import hf_hub_download
from tokenizers import Tokenizer

MODEL = "Xenova/all-MiniLM-L6-v2"
DOCS = Path(__file__).resolve().parent.parent

tokenizer = Tokenizer.from_file(hf_hub_download(MODEL, "tokenizer.json"))
tokenizer.no_padding()
tokenizer.enable_truncation(128)
model = onnxruntime.InferenceSession(hf_hub_download(MODEL, "onnx/model.onnx"))


def embed(text: str) -> bytes:
    """Returns 384 floats. Texts with a similar meaning get vectors with a similar direction."""
    ids = np.array([tokenizer.encode(text).ids])
    inputs = {"input_ids": ids, "attention_mask": np.ones_like(ids), "token_type_ids": 0 * ids}
    return model.run(None, inputs)[0][0].mean(axis=0).astype("<f4").tobytes()


def load(server: redis.Redis) -> None:
    if not (DOCS / "search.md").exists():
        sys.exit(f"The guides are not in {DOCS}. Run this file where it is, in docs/examples.")
    for page in DOCS.glob("*.md"):
        for number, text in enumerate(page.read_text().split("\n\n")):
            if len(text) > 100 and text[0].isalpha():
                fields = {"page": page.name, "text": text, "vector": embed(text)}
                server.hset(f"paragraph:{page.stem}:{number}", mapping=fields)
    server.execute_command(*(
        "FT.CREATE docs PREFIX 1 paragraph: SCHEMA page TAG text TEXT "
        "vector VECTOR HNSW 6 TYPE FLOAT32 DIM 384 DISTANCE_METRIC COSINE").split())


def main(question: str, url: str = "redis://127.0.0.1:6379") -> None:
    server = redis.from_url(url, protocol=2, decode_responses=True)
    if "docs" not in server.execute_command("FT._LIST"):
        load(server)
    reply = server.execute_command(
        "FT.SEARCH", "docs", "*=>[KNN 3 @vector $question AS distance]", "SORTBY", "distance",
        "RETURN", 2, "page", "text", "PARAMS", 2, "question", embed(question), "DIALECT", 2)
    for fields in reply[2::2]:
        hit = dict(zip(fields[::2], fields[1::2]))
        print(f"{hit['page']}:\n{hit['text']}\n")


if __name__ == "__main__":
    main(*sys.argv[1:3]) if len(sys.argv) > 1 else sys.exit(__doc__)
