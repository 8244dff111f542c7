//! `server.register_function`, which a library calls while it is loading.

use crate::errors::{raise_error, until_nul};
use crate::lua::{Frame, FunctionRef, LuaResult, LuaType};
use crate::number;
use crate::shebang::ScriptFlags;

/// A registered function. Its name is validated after the library has finished loading.
#[derive(Debug)]
pub(crate) struct RegisteredFunction {
    pub(super) name: Vec<u8>,
    pub(super) description: Option<Vec<u8>>,
    pub(super) flags: ScriptFlags,
    pub(super) callback: FunctionRef,
}

/// The parsed arguments, except for the callback.
#[derive(Default)]
struct RegisterArgs {
    name: Option<Vec<u8>>,
    description: Option<Vec<u8>>,
    flags: ScriptFlags,
}

/// Accepts either a name and a function, or one table of named arguments.
pub(super) fn register_function(frame: &mut Frame<'_>) -> LuaResult {
    let registered = &frame.context().registered;
    if registered.borrow().is_none() {
        return Err(raise_error(
            frame,
            "server.register_function can only be called on FUNCTION LOAD command",
        ));
    }
    let mut callback = None;
    let args = parse_args(frame, &mut callback).and_then(|args| {
        let name = args.name.ok_or("server.register_function must get a function name argument")?;
        let callback =
            callback.take().ok_or("server.register_function must get a callback argument")?;
        let flags = ScriptFlags { declared: true, ..args.flags };
        Ok(RegisteredFunction { name, description: args.description, flags, callback })
    });
    match args {
        Ok(function) => {
            registered.borrow_mut().as_mut().expect("checked above").push(function);
            Ok(0)
        }
        Err(message) => {
            if let Some(callback) = callback {
                frame.release_function(callback);
            }
            Err(raise_error(frame, message))
        }
    }
}

fn parse_args(
    frame: &mut Frame<'_>,
    callback: &mut Option<FunctionRef>,
) -> Result<RegisterArgs, &'static str> {
    match frame.arg_count() {
        1 if frame.kind(1) == LuaType::Table => parse_named_args(frame, callback),
        1 => Err(
            "calling server.register_function with a single argument is only applicable to Lua \
                  table (representing named arguments).",
        ),
        2 => {
            let name = to_string_bytes(frame, 1);
            let name = name.ok_or("first argument to server.register_function must be a string")?;
            if frame.kind(2) != LuaType::Function {
                return Err("second argument to server.register_function must be a function");
            }
            frame.push_copy(2);
            *callback = Some(frame.pop_function());
            Ok(RegisterArgs { name: Some(name), ..RegisterArgs::default() })
        }
        _ => Err("wrong number of arguments to server.register_function"),
    }
}

fn parse_named_args(
    frame: &mut Frame<'_>,
    callback: &mut Option<FunctionRef>,
) -> Result<RegisterArgs, &'static str> {
    let mut args = RegisterArgs::default();
    frame.push_nil();
    while frame.next(1) {
        let key = to_string_bytes(frame, -2)
            .ok_or("named argument key given to server.register_function is not a string")?;
        match key.to_ascii_lowercase().as_slice() {
            b"function_name" => {
                let name = to_string_bytes(frame, -1);
                args.name = Some(name.ok_or(
                    "function_name argument given to server.register_function must be a string",
                )?);
            }
            b"description" => {
                let text = to_string_bytes(frame, -1).ok_or(
                    "description argument given to server.register_function must be a string",
                )?;
                args.description = Some(until_nul(&text).to_vec());
            }
            b"callback" => {
                if frame.kind(-1) != LuaType::Function {
                    return Err(
                        "callback argument given to server.register_function must be a function",
                    );
                }
                frame.push_copy(-1);
                if let Some(earlier) = callback.replace(frame.pop_function()) {
                    frame.release_function(earlier);
                }
            }
            b"flags" => {
                if frame.kind(-1) != LuaType::Table {
                    return Err("flags argument to server.register_function must be a table \
                                representing function flags");
                }
                args.flags = parse_flags(frame).ok_or("unknown flag given")?;
            }
            _ => return Err("unknown argument given to server.register_function"),
        }
        frame.pop(1);
    }
    Ok(args)
}

/// Parses the array of flag names on top of the stack, up to its first nil.
fn parse_flags(frame: &mut Frame<'_>) -> Option<ScriptFlags> {
    let mut flags = ScriptFlags::default();
    for n in 1.. {
        frame.raw_get_item(-1, n);
        if frame.kind(-1) == LuaType::Nil {
            break;
        }
        let name = to_string_bytes(frame, -1)?;
        if !flags.set(&name.to_ascii_lowercase()) {
            return None;
        }
        frame.pop(1);
    }
    frame.pop(1);
    Some(flags)
}

/// Returns the value at `index` as a string. As in Lua, numbers are converted.
fn to_string_bytes(frame: &Frame<'_>, index: i32) -> Option<Vec<u8>> {
    match frame.kind(index) {
        LuaType::String => frame.bytes(index).map(<[u8]>::to_vec),
        LuaType::Number => {
            let mut text = Vec::new();
            number::format_general(&mut text, frame.number(index)?, 14);
            Some(text)
        }
        _ => None,
    }
}
