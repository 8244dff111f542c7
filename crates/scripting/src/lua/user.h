/* Lua includes this as LUA_USER_H, in the middle of lua.h. */

#if defined(lapi_c) || defined(lstring_c) || defined(lvm_c)

/* lua.h repeats these below, too late for the internal headers. */
typedef LUA_NUMBER lua_Number;
typedef struct lua_Debug lua_Debug;
typedef void (*lua_Hook)(lua_State *L, lua_Debug *ar);

#include "lgc.h"
#include "lstate.h"

#endif

#include "coroutines.h"
#include "interning.h"
#include "numbers.h"
#include "watch.h"
