//! Lua scripts and functions.

pub(crate) mod eval;
mod functions;
mod library_state;
mod long_scripts;
mod lua_strings;
