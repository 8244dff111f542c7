//! Compiles Lua 5.1 with the additions of `src/lua/user.h`.
//!
//! `TSUBAME_LUA_CFLAGS` adds compiler flags for Lua alone, as `scripts/build-pgo` does.

use std::env;

/// With hidden symbols, the compiler can inline one function of Lua's API into another. A fused
/// multiply-add would give `%` other results on ARM64. Lua's index checks rely on integers that wrap
/// around.
const FLAGS: &str =
    r#"-Isrc/lua -DLUA_USER_H="user.h" -fvisibility=hidden -ffp-contract=off -fwrapv"#;

#[expect(unsafe_code, reason = "`lua-src` takes compiler flags only from the environment")]
fn main() {
    let flags = ["CFLAGS", "TSUBAME_LUA_CFLAGS"].map(|name| {
        println!("cargo:rerun-if-env-changed={name}");
        env::var(name).unwrap_or_default()
    });
    // SAFETY: there is no other thread.
    unsafe { env::set_var("CFLAGS", format!("{FLAGS} {}", flags.join(" "))) };
    let lua = lua_src::Build::new().opt_level("3").build(lua_src::Lua51);
    for header in ["user.h", "coroutines.h", "interning.h", "numbers.h", "watch.h"] {
        println!("cargo:rerun-if-changed=src/lua/{header}");
    }
    println!("cargo:rustc-link-search=native={}", lua.lib_dir().display());
    // `mlua-sys` also calls Lua, and follows this crate on the linker's command line.
    println!("cargo:rustc-link-lib=static:+whole-archive=lua5.1");
}
