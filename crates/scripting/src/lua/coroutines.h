/*
 * Makes all coroutines of a script count their instructions together.
 *
 * Lua gives each coroutine a count of its own. A script that spreads its work over many short
 * coroutines would never call the hook, so it could be neither suspended nor killed.
 */

int tsubame_resume(lua_State *resumer, lua_State *coroutine, int arguments);

#if defined(lbaselib_c)

/* The only call is in `auxresume`, where `L` is the running thread. */
#define lua_resume(coroutine, arguments) tsubame_resume(L, coroutine, arguments)

#elif defined(lapi_c)

LUA_API int (lua_resume)(lua_State *L, int narg);

static void pass_hook(const lua_State *stopping, lua_State *starting) {
  starting->hookcount = stopping->hookcount;
  starting->basehookcount = stopping->basehookcount;
  starting->hookmask = stopping->hookmask;
  starting->hook = stopping->hook;
}

int tsubame_resume(lua_State *resumer, lua_State *coroutine, int arguments) {
  pass_hook(resumer, coroutine);
  int status = lua_resume(coroutine, arguments);
  pass_hook(coroutine, resumer);
  return status;
}

#endif
