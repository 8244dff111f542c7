/*
 * Replaces the function that interns strings, to hash all of their bytes.
 *
 * Lua 5.1 hashes at most 32 bytes. Long keys, URLs or jobs that differ only in an ID would have one
 * hash, and each new one would be compared with all the others.
 */

#if defined(lstring_c)

#include <stdint.h>
#include <string.h>

#include "lstring.h"

/* Shorter strings keep Lua's hash, so `pairs` visits them in the same order as in Redis. */
#define LONG_STRING_BYTES 32
#define BLOCK_BYTES 16

/* Mixes a block into the hash, by folding the two halves of a 128-bit product. */
static inline uint64_t mix_block(uint64_t hash, const char *block) {
  uint64_t words[2];
  memcpy(words, block, BLOCK_BYTES);
  __uint128_t product = (__uint128_t)(words[0] ^ 0x9e3779b97f4a7c15) * (words[1] ^ hash);
  return (uint64_t)product ^ (uint64_t)(product >> 64);
}

static unsigned int hash_string(const char *text, size_t len) {
  if (len < LONG_STRING_BYTES) {
    unsigned int hash = (unsigned int)len;
    while (len > 0) {
      hash ^= (hash << 5) + (hash >> 2) + (unsigned char)text[--len];
    }
    return hash;
  }
  uint64_t hash = 0xc2b2ae3d27d4eb4f ^ len;
  for (size_t at = 0; at + BLOCK_BYTES < len; at += BLOCK_BYTES) {
    hash = mix_block(hash, text + at);
  }
  hash = mix_block(hash, text + len - BLOCK_BYTES);
  /* Tables use the low bits, and the high bits of a product depend on all of its input. */
  return (unsigned int)(hash * 0x9e3779b97f4a7c15 >> 32);
}

static TString *newlstr(lua_State *L, const char *str, size_t l, unsigned int h);

TString *luaS_newlstr(lua_State *L, const char *text, size_t len) {
  unsigned int hash = hash_string(text, len);
  const stringtable *strings = &G(L)->strt;
  for (GCObject *it = strings->hash[lmod(hash, strings->size)]; it != NULL; it = it->gch.next) {
    TString *string = rawgco2ts(it);
    if (string->tsv.hash == hash && string->tsv.len == len &&
        memcmp(text, getstr(string), len) == 0) {
      /* The collector may have found it unreachable, without having freed it yet. */
      if (isdead(G(L), it)) {
        changewhite(it);
      }
      return string;
    }
  }
  return newlstr(L, text, len, hash);
}

/* The original definition follows in lstring.c. */
#define luaS_newlstr unused_newlstr

#endif
