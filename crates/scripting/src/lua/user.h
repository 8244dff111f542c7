/* Lua includes this as LUA_USER_H, in the middle of lua.h. */

#include "numbers.h"
#include "watch.h"
