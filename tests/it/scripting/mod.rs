//! Lua scripts and functions.

pub(crate) mod eval;
mod functions;
mod long_scripts;
mod lua_strings;
