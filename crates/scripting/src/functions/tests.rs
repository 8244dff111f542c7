//! Tests for libraries that are shared between engines.

use std::time::Duration;

use super::*;

/// For code that ends. A busy machine can delay it for long.
const TIMEOUT: Duration = Duration::from_secs(60);

fn engine(functions: &SharedRegistry) -> FunctionEngine {
    FunctionEngine::new(functions)
}

/// Loads a library in an engine, like FUNCTION LOAD REPLACE.
fn load(
    functions: &SharedRegistry,
    engine: &mut FunctionEngine,
    code: &str,
) -> Result<(), LibraryError> {
    engine.refresh(functions);
    let next = functions.get().with_source(engine, code.as_bytes(), TIMEOUT, true)?;
    functions.replace(next);
    Ok(())
}

fn library(name: &str, functions: &[&str]) -> String {
    let register = |name: &&str| format!("redis.register_function('{name}', function() end)\n");
    format!("#!lua name={name}\n{}", functions.iter().map(register).collect::<String>())
}

#[test]
fn engines_see_libraries_loaded_and_removed_by_others() {
    let functions = SharedRegistry::default();
    let [one, two] = &mut [engine(&functions), engine(&functions)];
    assert!(two.find(&functions, b"f").is_none());
    load(&functions, one, &library("a", &["f", "g"])).unwrap();
    let found = two.find(&functions, b"F").expect("case does not matter");
    assert_eq!(&*found.name, "f");
    load(&functions, two, &library("a", &["g"])).unwrap();
    assert!(one.find(&functions, b"f").is_none() && one.find(&functions, b"g").is_some());
    functions.flush();
    assert!(one.find(&functions, b"g").is_none() && two.find(&functions, b"g").is_none());
}

#[test]
fn rejected_library_changes_nothing() {
    let functions = SharedRegistry::default();
    let engine = &mut engine(&functions);
    load(&functions, engine, &library("a", &["f"])).unwrap();
    load(&functions, engine, &library("b", &["g"])).unwrap();
    for (code, error) in [
        (library("a", &["h", "G"]), LibraryError::FunctionExists("G".into())),
        (library("a", &["h", "H"]), LibraryError::DuplicateFunction),
        (library("a", &["h", "no-name"]), LibraryError::InvalidFunctionName),
        (library("a", &[]), LibraryError::NoFunctions),
    ] {
        assert_eq!(load(&functions, engine, &code), Err(error));
    }
    let (code, timeout) = (b"#!lua name=a\nwhile true do end", Duration::from_millis(50));
    let endless = functions.get().with_source(engine, code, timeout, true).map(drop);
    let expected = "Error registering functions: ERR FUNCTION LOAD timeout";
    assert_eq!(endless.map_err(|error| error.to_string()), Err(expected.into()));
    assert!(engine.find(&functions, b"f").is_some() && engine.find(&functions, b"h").is_none());
    assert_eq!(functions.get().function_count(), 2);
}

/// Replacing a library many times does not leak memory.
#[test]
fn replaced_libraries_release_their_memory() {
    let functions = SharedRegistry::default();
    let engine = &mut engine(&functions);
    let filler = "local text = ('x'):rep(100000)\n";
    let code = |n: usize| {
        let code = library("a", &["f"]) + filler + &format!("local n = {n}");
        code.replace("function() end", "function() return text end")
            .replace("\nredis", &format!("\n{filler}redis"))
    };
    for n in 0..200 {
        load(&functions, engine, &code(n)).unwrap();
        assert!(engine.find(&functions, b"f").is_some());
        assert!(engine.bytes() < 5_000_000, "{} after {n}", engine.bytes());
    }
}

#[test]
fn merge_replaces_libraries_only_if_allowed() {
    let functions = SharedRegistry::default();
    let engine = &mut engine(&functions);
    load(&functions, engine, &library("a", &["f"])).unwrap();
    let others = Registry::default();
    let others = others
        .with_source(engine, library("a", &["g"]).as_bytes(), TIMEOUT, false)
        .and_then(|it| it.with_source(engine, library("b", &["f"]).as_bytes(), TIMEOUT, false))
        .unwrap();
    let result = functions.get().merged(&others, false).map(|_| ());
    assert_eq!(result, Err(LibraryError::RestoredLibraryExists("a".into())));
    // `f` is available to library `b`, because the old library `a` is removed first.
    let joined = functions.get().merged(&others, true).expect("the old library is removed first");
    assert_eq!((joined.libraries().len(), joined.function_count()), (2, 2));
    load(&functions, engine, &library("c", &["g"])).unwrap();
    let result = functions.get().merged(&others, true).map(|_| ());
    assert_eq!(result, Err(LibraryError::FunctionExists("g".into())));
}
