/*
 * Detects writes to watched objects, for `watch.rs`.
 *
 * Each store into a table, an upvalue, a metatable slot or an environment passes one of the garbage
 * collector's write barriers, in lvm.c or lapi.c. This file adds a test of one bit to them.
 */

#if defined(lvm_c) || defined(lapi_c)

/*
 * The one bit of `marked` that the collector neither uses nor clears. In the main thread, it means
 * that a watched object has been written.
 */
#define WATCHEDBIT 7

static inline void note_write(lua_State *L, GCObject *object) {
  if (__builtin_expect(testbit(object->gch.marked, WATCHEDBIT), 0) &&
      !testbit(G(L)->mainthread->marked, WATCHEDBIT)) {
    l_setbit(G(L)->mainthread->marked, WATCHEDBIT);
    /* The count hook runs before the next instruction. */
    L->hookcount = 1;
  }
}

/* Apart from `note_write`, these are the definitions of lgc.h. */
#undef luaC_barrier
#undef luaC_barriert
#undef luaC_objbarrier
#undef luaC_objbarriert

#define luaC_barrier(L, p, v) { note_write(L, obj2gco(p)); \
  if (valiswhite(v) && isblack(obj2gco(p))) luaC_barrierf(L, obj2gco(p), gcvalue(v)); }

#define luaC_barriert(L, t, v) { note_write(L, obj2gco(t)); \
  if (valiswhite(v) && isblack(obj2gco(t))) luaC_barrierback(L, t); }

#define luaC_objbarrier(L, p, o) { note_write(L, obj2gco(p)); \
  if (iswhite(obj2gco(o)) && isblack(obj2gco(p))) luaC_barrierf(L, obj2gco(p), obj2gco(o)); }

#define luaC_objbarriert(L, t, o) { note_write(L, obj2gco(t)); \
  if (iswhite(obj2gco(o)) && isblack(obj2gco(t))) luaC_barrierback(L, t); }

#endif

#if defined(lapi_c)

/*
 * Watches the objects that are younger than the table on top of the stack. The collector's list has
 * the youngest first. An upvalue enters it when its scope ends.
 */
void tsubame_watch_younger(lua_State *L) {
  for (GCObject *it = G(L)->rootgc; it != gcvalue(L->top - 1); it = it->gch.next) {
    l_setbit(it->gch.marked, WATCHEDBIT);
  }
}

int tsubame_has_watched_write(lua_State *L) {
  return testbit(G(L)->mainthread->marked, WATCHEDBIT) != 0;
}

void tsubame_forget_watched_write(lua_State *L) {
  resetbit(G(L)->mainthread->marked, WATCHEDBIT);
}

#endif
